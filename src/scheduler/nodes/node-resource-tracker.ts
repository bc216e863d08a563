/** Tracks the node resources that attempts reserve, and when their leases expire. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { cpuRangeOf } from '../state/cpu-range.ts'
import { freeCapacityOf } from '../match/match.ts'
import { isAttemptLive, type Attempt } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** How long a disconnected node keeps its leases, since it may be reconnecting. */
export const DISCONNECT_GRACE_MS = 10_000

/** Returns the number of CPUs in use, excluding leases still queued on the node. */
export function busyCpusOf({ attempts, allocated, capacity }: NodeEntry): number {
  let over = allocated.cpus - capacity.cpus
  if (over <= 0) return Math.max(0, allocated.cpus)
  let busy = allocated.cpus
  for (const { state, allotted } of attempts) {
    if (state !== 'leased' || over <= 0) continue
    const waiting = Math.min(over, allotted)
    over -= waiting
    busy -= waiting
  }
  return busy
}

export class NodeResourceTracker {
  readonly #context: SchedulerContext
  /** Lower bound on the next lease expiry; infinity if there are no leases. */
  nextLeaseMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  reserve(node: NodeEntry, attempt: Attempt): void {
    if (node.attempts.has(attempt)) return
    node.attempts.add(attempt)
    this.leaseEndsAt(attempt.leaseUntilMs)
    node.allocated.cpus += attempt.allotted
    node.allocated.memoryBytes += attempt.memoryBytes
    node.allocated.diskBytes += attempt.diskBytes
    this.#context.marks.node(node)
  }

  /** Releases the attempt's resources if its lease has ended and the node is not running it or about to. */
  release(node: NodeEntry, attempt: Attempt): void {
    if (isAttemptLive(attempt)) return
    if (
      node.connected &&
      (node.running.has(attempt.id) || (!attempt.confirmed && attempt.sentSeq > node.heardSeq))
    )
      return
    this.unreserve(node, attempt)
  }

  /** Releases the attempt's resources unconditionally. */
  unreserve(node: NodeEntry, attempt: Attempt): void {
    if (!node.attempts.delete(attempt)) return
    node.allocated.cpus -= attempt.allotted
    node.allocated.memoryBytes -= attempt.memoryBytes
    node.allocated.diskBytes -= attempt.diskBytes
    this.#context.marks.node(node)
  }

  leaseEndsAt(atMs: number): void {
    this.nextLeaseMs = Math.min(this.nextLeaseMs, atMs)
  }

  renew(attempt: Attempt, untilMs: number): void {
    attempt.leaseUntilMs = untilMs
    this.leaseEndsAt(untilMs)
  }

  allot(node: NodeEntry, attempt: Attempt, cpus: number): void {
    if (cpus === attempt.allotted) return
    const { eventTime, marks } = this.#context
    attempt.allottedAtMs = eventTime.nowMs
    const isLess = cpus < attempt.allotted
    if (node.attempts.has(attempt)) node.allocated.cpus += cpus - attempt.allotted
    attempt.allotted = cpus
    if (isLess) marks.room.add(node)
    marks.charges.add(attempt.job)
    for (const step of attempt.job.waiters) this.#context.show(step)
    this.#context.tell(node)
  }

  /** Handles the node's report of how many CPUs the attempt holds. */
  heard(node: NodeEntry, attempt: Attempt, cpus: number): void {
    const { min, max } = cpuRangeOf(attempt.job)
    if (min === max && attempt.allotted === min) return
    if (node.bundle !== undefined) {
      // Below a relay, the worker's own parent decides the CPU count; only record it here.
      this.allot(node, attempt, Math.min(max, Math.max(min, cpus)))
      return
    }
    const heldCpus = Math.min(max, Math.max(attempt.allotted, cpus))
    if (attempt.confirmed || heldCpus - attempt.allotted > freeCapacityOf(node).cpus) return
    this.allot(node, attempt, heldCpus)
  }
}
