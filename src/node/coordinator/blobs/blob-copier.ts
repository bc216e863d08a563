/** The coordinator's route for copies between other nodes: the store node pulls them, or a holder pushes them. */
import { messageOf } from '../../../base/errors.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../../wire/core/tree.ts'
import type { NodeRpcCall, CallStatus } from '../../../wire/work/work-messages.ts'
import {
  failedCopiesOf,
  NO_STORE,
  type CopyFailure,
  type CopyBlobsFunction,
} from '../../blobs/copy-routes.ts'

const PULLED_FROM_MAX = 16

export type CopyCommand = Extract<NodeRpcCall, { method: 'pull' | 'push' }>
/** Sends a pull or push command to a connected node or the local node. */
export type SendCopyCommand = (
  peerId: string,
  call: CopyCommand,
  signal: AbortSignal,
) => Promise<CallStatus>

export interface RemoteBlobCopierDeps {
  /** Returns the record of a connected peer or the local node. */
  readonly recordOf: (peerId: string) => PeerRecord | undefined
  readonly providersOf: (digest: Digest) => readonly string[]
  readonly onCopied: (entry: Entry, peerId: string) => void
  readonly carry: SendCopyCommand
}

export class RemoteBlobCopier {
  readonly #deps: RemoteBlobCopierDeps

  constructor(deps: RemoteBlobCopierDeps) {
    this.#deps = deps
  }

  /** Returns a function that copies entries to the first store node able to get them. `from` adds unindexed holders. */
  routeTo(
    stores: () => readonly PeerRecord[],
    from: readonly string[] = [],
    { isOptional = false } = {},
  ): CopyBlobsFunction {
    return async (entries, signal) => {
      const providers = this.holdersOf(entries, from)
      let first: CopyFailure | undefined
      for (const store of stores()) {
        const { bytes, problems, lacksSpace } = await copyToStoreNode(
          this.#deps.carry,
          { entries, providers, store, isOptional },
          signal,
        )
        if (bytes !== undefined) {
          for (const entry of entries) this.#deps.onCopied(entry, store.peerId)
          return []
        }
        // The pushes then fail for the same reason.
        first ??= lacksSpace
          ? { problem: problems[0] ?? '', cause: 'no space' }
          : { problem: problems.join('; ') }
      }
      return failedCopiesOf(entries, first ?? NO_STORE)
    }
  }

  /** Returns the connected nodes that are in `from` or hold any of the entries. */
  holdersOf(entries: readonly Entry[], from: readonly string[] = []): PeerRecord[] {
    const { recordOf, providersOf } = this.#deps
    const indexed = entries
      .flatMap((entry) => blobOf(entry) ?? [])
      .flatMap(({ digest }) => providersOf(digest))
    return [...new Set([...from, ...indexed])].flatMap((peerId) => recordOf(peerId) ?? [])
  }
}

export interface BlobCopyResult {
  /** Bytes transferred; undefined if every attempt failed. */
  readonly bytes: number | undefined
  readonly problems: readonly string[]
  /** Whether the store node's own download failed for lack of space. */
  readonly lacksSpace?: boolean
}

/** Has the store node pull the entries, and falls back to a push by each provider. Throws only on abort. */
export async function copyToStoreNode(
  call: SendCopyCommand,
  {
    entries,
    providers,
    store,
    isOptional = false,
  }: {
    readonly entries: readonly Entry[]
    readonly providers: readonly PeerRecord[]
    readonly store: PeerRecord
    readonly isOptional?: boolean
  },
  signal: AbortSignal,
): Promise<BlobCopyResult> {
  const from = providers.filter(({ peerId }) => peerId !== store.peerId)
  const optional = isOptional && { optional: { earlierBytes: 0 } }
  const tries: [PeerRecord, CopyCommand][] = [
    [
      store,
      { method: 'pull', entries: [...entries], from: from.slice(0, PULLED_FROM_MAX), ...optional },
    ],
    ...from.map((record): [PeerRecord, CopyCommand] => [
      record,
      { method: 'push', entries: [...entries], to: store },
    ]),
  ]
  const problems: string[] = []
  let isFull = false
  for (const [{ peerId, name }, what] of tries) {
    try {
      const { ok, bytes, message, lacksSpace } = await call(peerId, what, signal)
      if (ok) return { bytes, problems }
      problems.push(`${what.method} at ${name}: ${message}`)
      isFull ||= what.method === 'pull' && lacksSpace === true
      // A push would not be limited to the share of optional writes.
      if (isOptional && lacksSpace === true) break
    } catch (error) {
      signal.throwIfAborted()
      problems.push(`${what.method} at ${name}: ${messageOf(error)}`)
    }
  }
  return { bytes: undefined, problems, lacksSpace: isFull }
}
