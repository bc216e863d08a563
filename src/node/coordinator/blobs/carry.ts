/** The coordinator's route for copies between other nodes: the store node pulls them, or a holder pushes them. */
import { messageOf } from '../../../base/errors.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../../wire/core/tree.ts'
import type { Call, Done } from '../../../wire/work/work-messages.ts'
import { allMissing, NO_STORE, type Route } from '../../blobs/copy-routes.ts'

/** Providers that a store node is told of at once. */
const PULLED_FROM_MAX = 16

export type Carry = Extract<Call, { method: 'pull' | 'push' }>
/** Calls a connected node, or this one. */
export type CallCarrier = (peerId: string, call: Carry, signal: AbortSignal) => Promise<Done>

export interface CarrierDeps {
  /** The record of a peer that is connected, or of this node. */
  readonly recordOf: (peerId: string) => PeerRecord | undefined
  readonly providersOf: (digest: Digest) => readonly string[]
  /** The peer has the entry now. */
  readonly onCopied: (entry: Entry, peerId: string) => void
  readonly carry: CallCarrier
}

export class Carrier {
  readonly #deps: CarrierDeps

  constructor(deps: CarrierDeps) {
    this.#deps = deps
  }

  /** Copies to the first of the store nodes that can get all entries. `from` adds to the holders in the index. */
  routeTo(stores: () => readonly PeerRecord[], from: readonly string[] = []): Route {
    return async (entries, signal) => {
      const providers = this.holdersOf(entries, from)
      let problem: string | undefined
      for (const store of stores()) {
        const { bytes, problems } = await carry(
          this.#deps.carry,
          { entries, providers, store },
          signal,
        )
        if (bytes !== undefined) {
          for (const entry of entries) this.#deps.onCopied(entry, store.peerId)
          return []
        }
        problem ??= problems.join('; ')
      }
      return allMissing(entries, problem ?? NO_STORE)
    }
  }

  /** The connected nodes among `from` and the holders of any entry. */
  holdersOf(entries: readonly Entry[], from: readonly string[] = []): PeerRecord[] {
    const { recordOf, providersOf } = this.#deps
    const indexed = entries
      .flatMap((entry) => blobOf(entry) ?? [])
      .flatMap(({ digest }) => providersOf(digest))
    return [...new Set([...from, ...indexed])].flatMap((peerId) => recordOf(peerId) ?? [])
  }
}

export interface Carried {
  /** Bytes that moved; undefined when there was no way. */
  readonly bytes: number | undefined
  /** What each try said that failed. */
  readonly problems: readonly string[]
}

/** The store may reach a provider; else a provider may reach the store. Only an abort throws. */
export async function carry(
  call: CallCarrier,
  {
    entries,
    providers,
    store,
  }: {
    readonly entries: readonly Entry[]
    readonly providers: readonly PeerRecord[]
    readonly store: PeerRecord
  },
  signal: AbortSignal,
): Promise<Carried> {
  const from = providers.filter(({ peerId }) => peerId !== store.peerId)
  const tries: [PeerRecord, Carry][] = [
    [store, { method: 'pull', entries: [...entries], from: from.slice(0, PULLED_FROM_MAX) }],
    ...from.map((record): [PeerRecord, Carry] => [
      record,
      { method: 'push', entries: [...entries], to: store },
    ]),
  ]
  const problems: string[] = []
  for (const [{ peerId, name }, what] of tries) {
    try {
      const { ok, bytes, message } = await call(peerId, what, signal)
      if (ok) return { bytes, problems }
      problems.push(`${what.method} at ${name}: ${message}`)
    } catch (error) {
      signal.throwIfAborted()
      problems.push(`${what.method} at ${name}: ${messageOf(error)}`)
    }
  }
  return { bytes: undefined, problems }
}
