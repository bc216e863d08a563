/**
 * A lease that is passed on: how it begins, and which node's report about it counts.
 */
import type {
  AttemptOutcome,
  Lease,
  Resources,
  RunningAttempt,
} from '../../wire/work/work-messages.ts'
import type { NodeEntry, Relayed } from '../state/node-entry.ts'

/** Reserved for what takes no room, or none any more. */
export const NOTHING: Resources = { cpus: 0, memoryBytes: 0, diskBytes: 0 }

/** The node is connected and reports the attempt, as its own or of a node below it. */
export function isHeldBy(node: NodeEntry | undefined, { id, isAway }: Relayed): boolean {
  return node?.connected === true && !isAway && node.running.has(id)
}

/** Whether the node runs the attempt, or was sent the lease and has not reported yet what became of it. */
export function mayRun({ node, id, confirmed, sentSeq }: Relayed): boolean {
  if (node?.connected !== true) return false
  return node.running.has(id) || (!confirmed && sentSeq > node.heardSeq)
}

/**
 * The outcome of a cancelled lease. If a node below had to give the attempt back, its owner grants the job elsewhere.
 */
export function givenUp({ takenBack }: Relayed): AttemptOutcome {
  return takenBack === undefined ? { kind: 'cancelled' } : { kind: 'returned', message: takenBack }
}

/**
 * Whether the report of `node` counts: the machine may have connected to another parent, and until the old one notices
 * that, both report the attempt.
 */
export function hasMoved(
  relayed: Relayed,
  node: NodeEntry,
  { awayMs, runner }: RunningAttempt,
): boolean {
  if (relayed.node === undefined) return true
  if (awayMs !== undefined) return !relayed.node.connected
  if (!isHeldBy(relayed.node, relayed)) return true
  // The node runs the attempt itself.
  return runner === undefined && (relayed.runner?.peerId ?? node.peerId) === node.peerId
}

export function leaseResources(lease: Lease | undefined): Resources {
  if (lease === undefined) return NOTHING
  const { cpus, memoryBytes, diskBytes } = lease
  return { cpus, memoryBytes, diskBytes }
}

/** A lease that has just come, or an attempt that was told of without one. */
export function newRelayed(id: string, nowMs: number, lease?: Lease): Relayed {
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
    reserved: NOTHING,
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
