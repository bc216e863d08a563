/** Chooses the child to which a relay forwards a lease. The lease has already fixed the environment. */
import { LEASE_MS, type Lease } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { canStart, environmentFor, capacityForWaitingJobs } from '../match/match.ts'
import type { Requirement } from '../state/requirement.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { hasNoChildWorkers, remainingOffersOf } from './subtree-offer.ts'

/** Returns the fastest node that can start the job now; ties go to the least loaded. */
export function chooseNode(
  context: SchedulerContext,
  lease: Lease,
  requirement: Requirement,
): NodeEntry | undefined {
  let best: { readonly node: NodeEntry; readonly score: number } | undefined
  const { nodes, eventTime } = context
  for (const node of nodes.values()) {
    const freeCpus = capacityForWaitingJobs(node).cpus
    if (node.bundle === undefined && freeCpus < requirement.cpusMin) continue
    // Skip unresponsive nodes: they may still be running attempts whose leases have expired.
    if (eventTime.nowMs - node.lastSyncMs > LEASE_MS) continue
    // The parent of a single machine has judged its load already.
    const isJudged = node.load !== undefined && hasNoChildWorkers(context)
    if (!mayTake(isJudged ? { ...node, load: undefined } : node, lease, requirement)) continue
    const share = freeCpus / Math.max(1, node.capacity.cpus)
    const isAvoided = lease.terms?.avoid.includes(node.peerId) === true
    // A job with a CPU range finishes sooner on a node with more free CPUs.
    const cpus = node.bundle === undefined ? Math.min(requirement.cpusMax, freeCpus) : 0
    const power = node.speed * (Math.max(requirement.cpusMin, cpus) / requirement.cpusMin)
    const score = (isAvoided ? -1e6 : 0) + power * 10 + share
    if (best === undefined || score > best.score) best = { node, score }
  }
  return best?.node
}

function mayTake(node: NodeEntry, lease: Lease, requirement: Requirement): boolean {
  if (!node.connected || node.ackSeq === 0) return false
  if (node.bundle === undefined) return !isBarred(node, lease) && canStart(requirement, node)
  return remainingOffersOf(node, lease.terms?.class ?? '').some(
    ({ environment, count }) =>
      count > 0 &&
      environmentFor(requirement, { ...node, environments: [environment] }) !== undefined,
  )
}

/** Whether the node already builds or has built this job under verification, so that its vote would not count. */
function isBarred(node: NodeEntry, { job, attempt, terms }: Lease): boolean {
  if (terms?.barred === undefined) return false
  if (terms.barred.includes(node.peerId)) return true
  for (const { id, lease, finished } of node.relayed.values())
    if (id !== attempt && lease?.job === job && finished === undefined) return true
  return false
}
