/**
 * Retainer sets: the blobs that the coordinator asks each node to keep.
 *
 * A set is sent as a delta to what the node last accepted, and renewed by its digest; a node with a different set, as
 * after a restart, gets all of it again.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import { SetDigest } from '../../../wire/core/set-digest.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../../wire/core/tree.ts'
import {
  RETENTION_CHANGES_MAX,
  type NodeRpcCall,
  type CallStatus,
} from '../../../wire/work/work-messages.ts'
import type { BlobHolder } from '../../../wire/blobs/blob-holder.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'
import { KEEP_MS } from '../../blobs/keep-and-check.ts'

/** Interval at which each node's set of blobs to keep is recomputed. A node also asks before it evicts. */
const REFRESH_MS = 20_000
/** Interval at which a node's unchanged set of retained blobs is renewed. */
const RENEW_MS = 600_000
/** Maximum number of nodes that are asked to retain one blob or tree. */
const COPIES_MAX = 2
const NODES_AT_ONCE = 16
const KEEP_ANSWER_MS = 15_000
/** Number of provider lookups before yielding to the event loop. */
const LOOKUPS_PER_TURN = 2_048

type Keep = Extract<NodeRpcCall, { method: 'keep' }>
type Kept = Keep['add'][number]
type Change = Pick<Keep, 'add' | 'remove'>
type Part = Change & Pick<Keep, 'base'>

/** A holder's entries, and the nodes that must keep them whatever the index says. Those of `results` give way to work. */
export type HeldBlobs = readonly [
  BlobHolder | 'sources' | 'downloads',
  Iterable<Entry>,
  at?: readonly string[],
  request?: string,
]

export interface RetainerSetsDeps {
  readonly clock: Clock
  readonly log: Logger
  /** An entry counts for its first holder. */
  readonly held: () => Iterable<HeldBlobs>
  /** Changes whenever `held` or `providersOf` may have changed; undefined if that is unknown. */
  readonly version?: () => string | undefined
  /** Nodes save the sources of the root only. */
  readonly isRoot?: boolean
  /** Returns the nodes that have the blob, by `inKeepingOrder`. */
  readonly providersOf: (digest: Digest) => readonly string[]
  readonly call: (peerId: string, keep: Keep, signal: AbortSignal) => Promise<CallStatus>
}

/** The set of retained blobs that a node last acknowledged. */
interface Sent {
  readonly kept: Map<Digest, Kept>
  readonly set: SetDigest
  /** The computed set that `kept` equals. */
  of?: ReadonlyMap<Digest, Kept>
  renewedAtMs: number
  /** Whether the node's set of retained blobs is unknown, so that the next refresh must replace it in full. */
  isLost?: boolean
  isUnsaved?: boolean
}

/**
 * Store nodes come first, since the others may go offline at any time. Offline nodes come last, and are not left out: one
 * may be back by the time its set is sent, and would then release a last copy.
 */
export function inKeepingOrder(
  providers: readonly string[],
  isOnline: (peerId: string) => boolean,
  isStore: (peerId: string) => boolean,
): string[] {
  const rankOf = (peerId: string): number => (isOnline(peerId) ? Number(!isStore(peerId)) : 2)
  return providers.toSorted((a, b) => rankOf(a) - rankOf(b))
}

export class RetainerSets {
  readonly #deps: RetainerSetsDeps
  readonly #sent = new Map<string, Sent>()
  /** The last message to each node, since a delta must wait for the one before it. */
  readonly #sending = new Map<string, Promise<unknown>>()
  #latest = new Map<string, Map<Digest, Kept>>()
  /** What `add` has put into a node's latest set, and has not sent yet. */
  readonly #added = new Map<string, Kept[]>()
  #version: string | undefined
  readonly #computing = new SerialQueue()
  #nextComputation: Promise<void> | undefined
  #refreshedAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: RetainerSetsDeps) {
    this.#deps = deps
  }

  get isDue(): boolean {
    return this.#deps.clock.nowMs() - this.#refreshedAtMs >= REFRESH_MS
  }

  /** Sends each node the changes to the set of blobs that it must keep. */
  async refresh(signal: AbortSignal): Promise<void> {
    this.#refreshedAtMs = this.#deps.clock.nowMs()
    await this.#compute()
    const peerIds = new Set([...this.#latest.keys(), ...this.#sent.keys()])
    await mapLimited([...peerIds], NODES_AT_ONCE, (peerId) =>
      this.#update(peerId, RENEW_MS, signal),
    )
  }

  /** Sends one node its current set, even if it has lost the previous one in a restart. Returns whether it has it. */
  async sync(peerId: string, signal: AbortSignal): Promise<boolean> {
    await this.#compute()
    return await this.#update(peerId, 0, signal)
  }

  /** Like `sync` for a node that gets the sources of one more request, without a look at the other requests. */
  async add(
    peerId: string,
    request: string,
    sources: readonly Entry[],
    signal: AbortSignal,
  ): Promise<boolean> {
    if (!this.#sent.has(peerId)) return await this.sync(peerId, signal)
    // A computation that is under way may lack the request.
    await this.#computing.run(async () => {
      const [kept, added] = [
        this.#latest.get(peerId) ?? new Map<Digest, Kept>(),
        this.#added.get(peerId) ?? [],
      ]
      for (const entry of sources) {
        const blob = blobOf(entry)
        if (blob === undefined) continue
        const kind = kindOf(entry, kept.get(blob.digest))
        const source = { ...blob, holder: 'sources', request, kind }
        kept.set(blob.digest, source)
        added.push(source)
      }
      this.#latest.set(peerId, kept)
      this.#added.set(peerId, added)
    })
    return await this.#update(peerId, 0, signal)
  }

  /** Callers that arrive during a computation share the next one. */
  #compute(): Promise<void> {
    this.#nextComputation ??= this.#computing.run(async () => {
      this.#nextComputation = undefined
      const version = this.#deps.version?.()
      if (version === undefined || version !== this.#version) this.#latest = await this.#wanted()
      this.#version = version
    })
    return this.#nextComputation
  }

  async #update(peerId: string, renewMs: number, signal: AbortSignal): Promise<boolean> {
    while (this.#sending.has(peerId)) await Promise.allSettled([this.#sending.get(peerId)])
    const before = this.#sent.get(peerId)
    const sending = this.#send(peerId, renewMs, signal)
    this.#sending.set(peerId, sending)
    try {
      return await sending
    } catch (error) {
      signal.throwIfAborted()
      // It is now unknown which blobs the node retains, so send the full list next time, even if it is empty.
      if (before === undefined || this.#deps.clock.nowMs() - before.renewedAtMs >= KEEP_MS)
        this.#sent.delete(peerId)
      else this.#sent.set(peerId, { ...before, isLost: true })
      this.#deps.log.debug({ err: error, peer: peerId }, 'lease set was not sent')
      return false
    } finally {
      this.#sending.delete(peerId)
    }
  }

  async #wanted(): Promise<Map<string, Map<Digest, Kept>>> {
    const { held, providersOf } = this.#deps
    const wanted = new Map<string, Map<Digest, Kept>>()
    const seen = new Set<string>()
    let lookupCount = 0
    for (const [holder, entries, at = [], request] of held())
      for (const entry of entries) {
        if (++lookupCount % LOOKUPS_PER_TURN === 0) await nextTurn()
        const blob = blobOf(entry)
        if (blob === undefined) continue
        const providers = seen.has(entry.kind + blob.digest) ? [] : providersOf(blob.digest)
        seen.add(entry.kind + blob.digest)
        for (const peerId of [...at, ...providers.slice(0, COPIES_MAX)]) {
          const kept = wanted.getOrInsertComputed(peerId, () => new Map<Digest, Kept>())
          const before = kept.get(blob.digest)
          kept.set(blob.digest, {
            ...(before ?? { ...blob, ...reasonOf(holder), ...(request && { request }) }),
            kind: kindOf(entry, before),
          })
        }
      }
    return wanted
  }

  async #send(peerId: string, renewMs: number, signal: AbortSignal): Promise<boolean> {
    const { clock } = this.#deps
    const wanted = this.#latest.get(peerId) ?? new Map<Digest, Kept>()
    let sent = this.#sent.get(peerId)
    let isTaken = false
    const add = this.#added.get(peerId) ?? []
    this.#added.delete(peerId)
    if (sent !== undefined && sent.isLost !== true) {
      const change = sent.of === wanted ? { add, remove: [] } : changeOf(sent.kept, wanted)
      const isDue = sent.isUnsaved === true || clock.nowMs() - sent.renewedAtMs >= renewMs
      const isSame = change.add.length + change.remove.length === 0
      isTaken = (isSame && !isDue) || (await this.#change(peerId, sent, change, signal))
    }
    if (sent === undefined || !isTaken) {
      sent = { kept: new Map(), set: new SetDigest(), renewedAtMs: clock.nowMs() }
      this.#sent.set(peerId, sent)
      isTaken =
        (await this.#call(peerId, { base: null, add: [], remove: [] }, false, signal)).ok &&
        (await this.#change(peerId, sent, changeOf(sent.kept, wanted), signal))
    }
    sent.of = wanted
    if (!isTaken || (wanted.size === 0 && sent.isUnsaved !== true)) this.#sent.delete(peerId)
    return isTaken && sent.isUnsaved !== true
  }

  /** Sends a delta in batches; an empty delta renews the set. Returns false if the node has a different set. */
  async #change(
    peerId: string,
    sent: Sent,
    { add, remove }: Change,
    signal: AbortSignal,
  ): Promise<boolean> {
    const count = Math.max(1, add.length, remove.length)
    for (let at = 0; at < count; at += RETENTION_CHANGES_MAX) {
      const keep = {
        base: sent.set.value.digest,
        add: add.slice(at, at + RETENTION_CHANGES_MAX),
        remove: remove.slice(at, at + RETENTION_CHANGES_MAX),
      }
      const isLast = at + RETENTION_CHANGES_MAX >= count
      const { ok, isUnsaved = false } = await this.#call(peerId, keep, isLast, signal)
      if (!ok) return false
      sent.isUnsaved = isUnsaved
      for (const digest of keep.remove) if (sent.kept.delete(digest)) sent.set.exclude(digest)
      for (const kept of keep.add) {
        if (!sent.kept.has(kept.digest)) sent.set.include(kept.digest)
        sent.kept.set(kept.digest, kept)
      }
    }
    sent.renewedAtMs = this.#deps.clock.nowMs()
    return true
  }

  async #call(
    peerId: string,
    part: Part,
    isLast: boolean,
    signal: AbortSignal,
  ): Promise<CallStatus> {
    const keep: Keep = {
      method: 'keep',
      ...part,
      ...(this.#deps.isRoot && { savesSources: isLast }),
    }
    using limit = deadline(
      this.#deps.clock,
      KEEP_ANSWER_MS,
      () => new MeshError('MESH0505', 'the node did not say whether it keeps what is needed'),
      signal,
    )
    const status = await this.#deps.call(peerId, keep, limit.signal)
    if ((!status.ok || status.isUnsaved === true) && keep.add.length > 0)
      this.#deps.log.warn(
        { peer: peerId, reason: status.message },
        'a node did not hold what requests need',
      )
    return status
  }
}

const kindOf = (entry: Entry, before: Kept | undefined): Kept['kind'] =>
  entry.kind === 'dir' || before?.kind === 'dir' ? 'dir' : 'file'

const reasonOf = (holder: HeldBlobs[0]): Pick<Kept, 'holder' | 'isOptional'> =>
  holder === 'results' ? { isOptional: true } : holder === 'requests' ? {} : { holder }

function changeOf(before: ReadonlyMap<Digest, Kept>, after: ReadonlyMap<Digest, Kept>): Change {
  const add = [...after.values()].filter(
    (kept) => !isDeepStrictEqual(before.get(kept.digest), kept),
  )
  const isOptional = (kept: Kept): boolean => kept.isOptional === true
  return {
    // A node prefers the optional entries that it received last.
    add: [...add.filter((kept) => !isOptional(kept)), ...add.filter(isOptional).toReversed()],
    remove: [...before.keys()].filter((digest) => !after.has(digest)),
  }
}
