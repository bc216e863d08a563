/** Tracks store nodes and counts the replicas of outputs. An offline store's replicas count for a grace period. */
import { DeadlineQueue } from '../../base/indexed-heap.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Request, Step } from '../state/model.ts'

/** Target number of replicas for each requested output. */
export const COPIES_WANTED = 2
/** How long an offline store's replicas still count. */
export const STORE_OFFLINE_GRACE_MS = 3600_000

export class StoreNodes {
  readonly #context: SchedulerContext
  /** Peer ids of store nodes that went offline recently enough for their replicas to still count. */
  readonly #away = new DeadlineQueue<string>()
  /** Number of times that a node has connected. Each new connection may let a failed replication succeed. */
  arrivals = 0
  /** Number of stores lost so far. After each, outputs may be under-replicated. */
  losses = 0

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  get nextDeadlineMs(): number {
    return this.#away.nextMs
  }

  /** Starts the grace period for all known stores after journal replay, since none is connected yet. */
  recover(): void {
    const { state, eventTime } = this.#context
    for (const step of state.steps.values())
      for (const peerId of step.stores.keys())
        if (!state.nodeFacts.revoked.has(peerId))
          this.#away.set(peerId, eventTime.nowMs + STORE_OFFLINE_GRACE_MS)
  }

  tick(): void {
    this.losses += this.#away.takeDue(this.#context.eventTime.nowMs).length
  }

  cameUp(record: PeerRecord): void {
    this.arrivals += 1
    const isLost = this.#away.has(record.peerId) && !isStore(record)
    this.#away.delete(record.peerId)
    if (isLost) this.losses += 1
  }

  wentDown(record: PeerRecord): void {
    if (isStore(record))
      this.#away.set(record.peerId, this.#context.eventTime.nowMs + STORE_OFFLINE_GRACE_MS)
  }

  /** A sleeping store node's replicas count indefinitely; once it is no longer asleep, its offline timeout restarts. */
  slept(record: PeerRecord, isAsleep: boolean): void {
    if (!this.#away.has(record.peerId)) return
    const forMs = isAsleep ? Number.POSITIVE_INFINITY : STORE_OFFLINE_GRACE_MS
    this.#away.set(record.peerId, this.#context.eventTime.nowMs + forMs)
  }

  /** Marks an offline store as permanently lost. */
  gone(peerId: string): void {
    if (!this.#away.has(peerId)) return
    this.#away.delete(peerId)
    this.losses += 1
  }

  /** Returns the peer's name if it is a connected store node. */
  nameOf(peerId: string): string | undefined {
    const record = this.#context.recordOf(peerId)
    return record !== undefined && isStore(record) ? record.name : undefined
  }

  /** Counts the replicas of the step's outputs, including the client's copy. */
  copiesOf(step: Step): number {
    // Outputs without blobs cannot be lost.
    if (outputEntriesOf(step).length === 0) return COPIES_WANTED
    let count = step.request.takesCopy ? 1 : 0
    for (const peerId of step.stores.keys())
      if (this.#away.has(peerId) || this.nameOf(peerId) !== undefined) count += 1
    return count
  }

  /** Returns the lowest replica count of any requested output, or undefined until all are built. */
  fewestCopiesOf(request: Request): number | undefined {
    let fewest = COPIES_WANTED
    for (const step of request.steps.values()) {
      if (!step.isWanted) continue
      if (step.phase !== 'done') return undefined
      fewest = Math.min(fewest, this.copiesOf(step))
    }
    return fewest
  }
}

export const isStore = ({ roles }: PeerRecord): boolean => roles.includes('store')

/** Returns the step's output entries that refer to a blob. */
export function outputEntriesOf(step: Pick<Step, 'outputs'>): Entry[] {
  return Object.values(step.outputs ?? {}).filter((entry) => blobOf(entry) !== undefined)
}
