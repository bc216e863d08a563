/**
 * Retainer sets: the blobs that the coordinator asks each node to keep.
 *
 * A set is sent as a delta to what the node last accepted, and renewed by its digest; a node with a different set, as
 * after a restart, gets all of it again. Retainers only save work: a blob that is lost anyway is rebuilt.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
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

/** Interval at which each node's set of blobs to keep is recomputed. A node also asks before it evicts. */
const REFRESH_MS = 20_000
/** Interval at which a node's unchanged set of retained blobs is renewed. */
const RENEW_MS = 600_000
/** Time after which a node releases retained blobs whose retainer has not been renewed. */
const LET_GO_MS = 2 * 3_600_000
/** Maximum number of blobs and trees retained across all nodes; beyond it, the least urgent may be evicted. */
const ENTRIES_MAX = 65_536
/** Maximum number of nodes that are asked to retain one blob or tree. */
const COPIES_MAX = 2
const NODES_AT_ONCE = 16
const KEEP_ANSWER_MS = 15_000
/** Number of provider lookups before yielding to the event loop. */
const LOOKUPS_PER_TURN = 2_048

type Keep = Extract<NodeRpcCall, { method: 'keep' }>
type Kept = Keep['add'][number]

export interface RetainerSetsDeps {
  readonly clock: Clock
  readonly log: Logger
  /** The entries to keep, most urgent first. Those of the holder `results` give way to work. */
  readonly held: () => Iterable<readonly [BlobHolder, Iterable<Entry>]>
  /** Returns the online nodes that have the blob. */
  readonly providersOf: (digest: Digest) => readonly string[]
  readonly call: (peerId: string, keep: Keep, signal: AbortSignal) => Promise<CallStatus>
}

/** The set of retained blobs that a node last acknowledged. */
interface Sent {
  readonly kept: Map<Digest, Kept>
  readonly set: SetDigest
  renewedAtMs: number
  /** Whether the node's set of retained blobs is unknown, so that the next refresh must replace it in full. */
  isLost?: boolean
}

export class RetainerSets {
  readonly #deps: RetainerSetsDeps
  readonly #sent = new Map<string, Sent>()
  /** The last message to each node, since a delta must wait for the one before it. */
  readonly #sending = new Map<string, Promise<unknown>>()
  #latest: ReadonlyMap<string, ReadonlyMap<Digest, Kept>> = new Map()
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

  /** Resolves when one node has its current set, even if it has lost the previous one in a restart. */
  async sync(peerId: string, signal: AbortSignal): Promise<void> {
    await this.#compute()
    await this.#update(peerId, 0, signal)
  }

  /** Callers that arrive during a computation share the next one. */
  #compute(): Promise<void> {
    this.#nextComputation ??= this.#computing.run(async () => {
      this.#nextComputation = undefined
      this.#latest = await this.#wanted()
    })
    return this.#nextComputation
  }

  async #update(peerId: string, renewMs: number, signal: AbortSignal): Promise<void> {
    while (this.#sending.has(peerId)) await Promise.allSettled([this.#sending.get(peerId)])
    const before = this.#sent.get(peerId)
    const sending = this.#send(peerId, renewMs, signal)
    this.#sending.set(peerId, sending)
    try {
      await sending
    } catch (error) {
      signal.throwIfAborted()
      // It is now unknown which blobs the node retains, so send the full list next time, even if it is empty.
      if (before === undefined || this.#hasLetGo(before)) this.#sent.delete(peerId)
      else this.#sent.set(peerId, { ...before, isLost: true })
      this.#deps.log.debug({ err: error, peer: peerId }, 'lease set was not sent')
    } finally {
      this.#sending.delete(peerId)
    }
  }

  #hasLetGo({ renewedAtMs }: Sent): boolean {
    return this.#deps.clock.nowMs() - renewedAtMs >= LET_GO_MS
  }

  async #wanted(): Promise<Map<string, Map<Digest, Kept>>> {
    const { held, providersOf } = this.#deps
    const wanted = new Map<string, Map<Digest, Kept>>()
    const seen = new Set<string>()
    let entryCount = 0
    let lookupCount = 0
    for (const [holder, entries] of held())
      for (const entry of entries) {
        if (++lookupCount % LOOKUPS_PER_TURN === 0) await nextTurn()
        const blob = blobOf(entry)
        if (blob === undefined || seen.has(entry.kind + blob.digest)) continue
        seen.add(entry.kind + blob.digest)
        for (const peerId of providersOf(blob.digest).slice(0, COPIES_MAX)) {
          const kept = wanted.get(peerId) ?? new Map<Digest, Kept>()
          wanted.set(peerId, kept)
          const before = kept.get(blob.digest)
          if (before === undefined) entryCount += 1
          kept.set(blob.digest, {
            ...(before ?? { ...blob, ...reasonOf(holder) }),
            kind: entry.kind === 'dir' || before?.kind === 'dir' ? 'dir' : 'file',
          })
        }
        if (entryCount >= ENTRIES_MAX || seen.size >= ENTRIES_MAX) return wanted
      }
    return wanted
  }

  async #send(peerId: string, renewMs: number, signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps
    const wanted = this.#latest.get(peerId) ?? new Map<Digest, Kept>()
    const sent = this.#sent.get(peerId)
    if (sent !== undefined && sent.isLost !== true) {
      const { add, remove } = changeOf(sent.kept, wanted)
      const isDue = clock.nowMs() - sent.renewedAtMs >= renewMs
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
      (await this.#change(peerId, anew, changeOf(anew.kept, wanted), signal))
    if (!isTaken || wanted.size === 0) this.#sent.delete(peerId)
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

const reasonOf = (holder: BlobHolder): Pick<Kept, 'holder' | 'isOptional'> =>
  holder === 'results' ? { isOptional: true } : holder === 'requests' ? {} : { holder }

function changeOf(
  before: ReadonlyMap<Digest, Kept>,
  after: ReadonlyMap<Digest, Kept>,
): { readonly add: Kept[]; readonly remove: Digest[] } {
  const add = [...after.values()].filter(({ digest, kind, isOptional, holder }) => {
    const known = before.get(digest)
    return known?.kind !== kind || known.isOptional !== isOptional || known.holder !== holder
  })
  const isOptional = (kept: Kept): boolean => kept.isOptional === true
  return {
    // A node prefers the optional entries that it received last.
    add: [...add.filter((kept) => !isOptional(kept)), ...add.filter(isOptional).toReversed()],
    remove: [...before.keys()].filter((digest) => !after.has(digest)),
  }
}
