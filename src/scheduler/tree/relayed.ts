/** Helpers for relayed leases: creating them, and deciding which child's report is authoritative. */
import type {
  AttemptOutcome,
  Lease,
  Resources,
  RunningAttempt,
} from '../../wire/work/work-messages.ts'
import type { NodeEntry, RelayedLease } from '../state/node-entry.ts'

export const NO_RESERVED_RESOURCES: Resources = { cpus: 0, memoryBytes: 0, diskBytes: 0 }

/** Whether the node is connected and reports the attempt as running on it or in its subtree. */
export function isLeaseRunningOn(
  node: NodeEntry | undefined,
  { id, isAway }: RelayedLease,
): boolean {
  return node?.connected === true && !isAway && node.running.has(id)
}

/** Whether the node runs the attempt, or was sent the lease and has not reported yet what became of it. */
export function mayBeRunning({ node, id, confirmed, sentSeq }: RelayedLease): boolean {
  if (node?.connected !== true) return false
  return node.running.has(id) || (!confirmed && sentSeq > node.heardSeq)
}

/** Returns the outcome of a cancelled lease: `returned` if it was preempted, so that the job is rescheduled. */
export function cancelledOutcomeOf({ takenBack }: RelayedLease): AttemptOutcome {
  return takenBack === undefined ? { kind: 'cancelled' } : { kind: 'returned', message: takenBack }
}

/** Whether `node` has taken over the attempt. When a machine switches parents, both report it for a while. */
export function hasLeaseMovedTo(
  relayed: RelayedLease,
  node: NodeEntry,
  { awayMs, runner }: RunningAttempt,
): boolean {
  if (relayed.node === undefined) return true
  if (awayMs !== undefined) return !relayed.node.connected
  if (!isLeaseRunningOn(relayed.node, relayed)) return true
  // The node runs the attempt itself.
  return runner === undefined && (relayed.runner?.peerId ?? node.peerId) === node.peerId
}

export function leaseResources(lease: Lease | undefined): Resources {
  if (lease === undefined) return NO_RESERVED_RESOURCES
  const { cpus, memoryBytes, diskBytes } = lease
  return { cpus, memoryBytes, diskBytes }
}

/** Creates the entry for a newly received lease, or for an attempt that a child reported without one. */
export function newRelayedLease(id: string, nowMs: number, lease?: Lease): RelayedLease {
  return {
    id,
    lease,
    limits: lease?.limits,
    node: undefined,
    boot: '',
    runner: undefined,
    phase: 'leased',
    phases: {},
    waitsFor: undefined,
    fetched: undefined,
    load: undefined,
    reserved: NO_RESERVED_RESOURCES,
    allottedAtMs: Number.NEGATIVE_INFINITY,
    finished: undefined,
    fate: 'open',
    takenBack: undefined,
    sinceMs: nowMs,
    leaseUntilMs: Number.POSITIVE_INFINITY,
    isAway: false,
    claim: undefined,
    confirmed: false,
    sentSeq: 0,
  }
}
