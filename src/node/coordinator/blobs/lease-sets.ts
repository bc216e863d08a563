/**
 * Lease sets: the blobs that the coordinator asks each node to keep. In order of priority: inputs of running and ready
 * jobs, outputs of unfinished requests, outputs of finished ones until replicated, outputs that failed to reproduce.
 *
 * A set is sent as a delta to what the node last accepted, and renewed by its digest; a node with a different set, as
 * after a restart, gets all of it again. Leases only save work: a blob that is lost anyway is rebuilt.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import type { State } from '../../../scheduler/state/state.ts'
import { inputEntriesOf } from '../../../wire/jobs/derivation.ts'
import { SetDigest } from '../../../wire/core/set-digest.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../../wire/core/tree.ts'
import {
  RETENTION_CHANGES_MAX,
  type NodeRpcCall,
  type CallStatus,
} from '../../../wire/work/work-messages.ts'
import { retainedEvents } from './retained-events.ts'

/** Interval at which each node's set of blobs to keep is recomputed. Blobs used in the last hour are always kept. */
const REFRESH_MS = 20_000
/** Interval at which a node's unchanged set of leased blobs is renewed. */
const RENEW_MS = 600_000
/** Time after which a node releases leased blobs whose lease has not been renewed. */
const LET_GO_MS = 2 * 3_600_000
/** Maximum number of blobs and trees leased across all nodes; beyond it, the least urgent may be evicted. */
const ENTRIES_MAX = 65_536
/** Maximum number of nodes that are asked to retain one blob or tree. */
const KEEPERS_MAX = 2
const NODES_AT_ONCE = 16
const KEEP_ANSWER_MS = 15_000
/** Number of provider lookups before yielding to the event loop. */
const LOOKUPS_PER_TURN = 2_048

type Keep = Extract<NodeRpcCall, { method: 'keep' }>
type Kept = Keep['add'][number]

export interface BlobRetentionLeasesDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly state: State
  /** Returns the online nodes that have the blob. */
  readonly providersOf: (digest: Digest) => readonly string[]
  readonly call: (peerId: string, keep: Keep, signal: AbortSignal) => Promise<CallStatus>
}

/** The set of leased blobs that a node last acknowledged. */
interface Sent {
  readonly kept: Map<Digest, Kept>
  readonly set: SetDigest
  renewedAtMs: number
  /** Whether the node's set of leased blobs is unknown, so that the next refresh must replace it in full. */
  isLost?: boolean
}

export class BlobRetentionLeases {
  readonly #deps: BlobRetentionLeasesDeps
  readonly #sent = new Map<string, Sent>()
  #refreshedAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: BlobRetentionLeasesDeps) {
    this.#deps = deps
  }

  get isDue(): boolean {
    return this.#deps.clock.nowMs() - this.#refreshedAtMs >= REFRESH_MS
  }

  /** Sends each node the changes to the set of blobs that it must keep. */
  async refresh(signal: AbortSignal): Promise<void> {
    this.#refreshedAtMs = this.#deps.clock.nowMs()
    const wanted = await this.#wanted()
    for (const peerId of this.#sent.keys())
      if (!wanted.has(peerId)) wanted.set(peerId, new Map<Digest, Kept>())
    await mapLimited([...wanted], NODES_AT_ONCE, async ([peerId, kept]) => {
      const before = this.#sent.get(peerId)
      try {
        await this.#send(peerId, kept, signal)
      } catch (error) {
        signal.throwIfAborted()
        // It is now unknown which blobs the node retains, so send the full list next time, even if it is empty.
        if (before === undefined || this.#hasLetGo(before)) this.#sent.delete(peerId)
        else this.#sent.set(peerId, { ...before, isLost: true })
        this.#deps.log.debug({ err: error, peer: peerId }, 'lease set was not sent')
      }
    })
  }

  #hasLetGo({ renewedAtMs }: Sent): boolean {
    return this.#deps.clock.nowMs() - renewedAtMs >= LET_GO_MS
  }

  async #wanted(): Promise<Map<string, Map<Digest, Kept>>> {
    const { state, providersOf } = this.#deps
    const wanted = new Map<string, Map<Digest, Kept>>()
    let entryCount = 0
    let lookupCount = 0
    for (const entry of blobsToRetain(state)) {
      const blob = blobOf(entry)
      if (blob === undefined || entry.kind === 'symlink') continue
      lookupCount += 1
      if (lookupCount % LOOKUPS_PER_TURN === 0) await nextTurn()
      for (const peerId of providersOf(blob.digest).slice(0, KEEPERS_MAX)) {
        const kept = wanted.get(peerId) ?? new Map<Digest, Kept>()
        wanted.set(peerId, kept)
        const isDir = entry.kind === 'dir' || kept.get(blob.digest)?.kind === 'dir'
        if (!kept.has(blob.digest)) entryCount += 1
        kept.set(blob.digest, { ...blob, kind: isDir ? 'dir' : 'file' })
      }
      if (entryCount >= ENTRIES_MAX || lookupCount >= ENTRIES_MAX) break
    }
    return wanted
  }

  async #send(
    peerId: string,
    wanted: ReadonlyMap<Digest, Kept>,
    signal: AbortSignal,
  ): Promise<void> {
    const { clock } = this.#deps
    const sent = this.#sent.get(peerId)
    if (sent !== undefined && sent.isLost !== true) {
      const { add, remove } = changeOf(sent.kept, wanted)
      const isDue = clock.nowMs() - sent.renewedAtMs >= RENEW_MS
      if (add.length === 0 && remove.length === 0 && !isDue) return
      if (await this.#change(peerId, sent, { add, remove }, signal)) {
        if (wanted.size === 0) this.#sent.delete(peerId)
        return
      }
    }
    const anew = { kept: new Map<Digest, Kept>(), set: new SetDigest(), renewedAtMs: clock.nowMs() }
    this.#sent.set(peerId, anew)
    const isTaken =
      (await this.#call(peerId, { method: 'keep', base: null, add: [], remove: [] }, signal)) &&
      (await this.#change(peerId, anew, { add: [...wanted.values()], remove: [] }, signal))
    if (!isTaken) this.#sent.delete(peerId)
  }

  /** Sends a delta in batches; an empty delta renews the set. Returns false if the node has a different set. */
  async #change(
    peerId: string,
    sent: Sent,
    { add, remove }: { readonly add: readonly Kept[]; readonly remove: readonly Digest[] },
    signal: AbortSignal,
  ): Promise<boolean> {
    const count = Math.max(
      1,
      Math.ceil(Math.max(add.length, remove.length) / RETENTION_CHANGES_MAX),
    )
    for (let at = 0; at < count * RETENTION_CHANGES_MAX; at += RETENTION_CHANGES_MAX) {
      const keep: Keep = {
        method: 'keep',
        base: sent.set.value.digest,
        add: add.slice(at, at + RETENTION_CHANGES_MAX),
        remove: remove.slice(at, at + RETENTION_CHANGES_MAX),
      }
      if (!(await this.#call(peerId, keep, signal))) return false
      for (const digest of keep.remove) if (sent.kept.delete(digest)) sent.set.exclude(digest)
      for (const kept of keep.add) {
        if (!sent.kept.has(kept.digest)) sent.set.include(kept.digest)
        sent.kept.set(kept.digest, kept)
      }
    }
    sent.renewedAtMs = this.#deps.clock.nowMs()
    return true
  }

  async #call(peerId: string, keep: Keep, signal: AbortSignal): Promise<boolean> {
    using limit = deadline(
      this.#deps.clock,
      KEEP_ANSWER_MS,
      () => new MeshError('MESH0505', 'the node did not say whether it keeps what is needed'),
      signal,
    )
    return (await this.#deps.call(peerId, keep, limit.signal)).ok
  }
}

function changeOf(
  before: ReadonlyMap<Digest, Kept>,
  after: ReadonlyMap<Digest, Kept>,
): { readonly add: Kept[]; readonly remove: Digest[] } {
  return {
    add: [...after.values()].filter(({ digest, kind }) => before.get(digest)?.kind !== kind),
    remove: [...before.keys()].filter((digest) => !after.has(digest)),
  }
}

/** Yields the entries to protect from eviction, most urgent first, possibly with duplicates. */
export function* blobsToRetain(state: State): Generator<Entry> {
  for (const isRunning of [true, false])
    for (const jobs of state.openJobs.values())
      for (const { phase, resolved } of jobs)
        if ((phase === 'leased') === isRunning) yield* inputEntriesOf(resolved)
  for (const { steps, inParts } of state.active) {
    // For an open request, keep only outputs that unfinished steps need: its client downloads the others at once.
    const needed = inParts?.unfinished.values().flatMap(({ dependencies }) => dependencies)
    for (const { outputs } of needed ?? steps.values()) yield* Object.values(outputs ?? {})
  }
  for (const { digest, size } of state.images.list()) yield { kind: 'dir', digest, size }
  for (const { digest, size } of retainedEvents(state.requests.values()))
    yield { kind: 'dir', digest, size }
  for (const { state: requestState, steps, inParts, wire } of [...state.finished].toReversed())
    if (
      (requestState === 'done' || (requestState === 'failed' && wire.keepGoing)) &&
      inParts === undefined
    )
      for (const { isWanted, outputs, stores } of steps.values())
        if (isWanted && stores.size < 2) yield* Object.values(outputs ?? {})
  for (const { votes } of [...state.comparisons.divergences.values()].toReversed())
    for (const { outputs } of votes) yield* Object.values(outputs ?? {})
}

function nextTurn(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve)
  })
}
