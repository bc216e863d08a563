/** Which of a node's own nodes a lease is passed on to. The grant says in which environment it runs. */
import { LEASE_MS, type Lease } from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import { canStart, environmentFor, freeForWaiting } from '../match/match.ts'
import type { Requirement } from '../state/requirement.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { offeredBy } from './subtree-offer.ts'

/** The fastest node that could start the job now; of equal nodes the one with the largest free share. */
export function chooseNode(
  { nodes, moment }: Ledger,
  lease: Lease,
  requirement: Requirement,
): NodeEntry | undefined {
  let best: { readonly node: NodeEntry; readonly score: number } | undefined
  for (const node of nodes.values()) {
    const freeCpus = freeForWaiting(node).cpus
    if (node.bundle === undefined && freeCpus < requirement.cpusMin) continue
    // Attempts that were given up may still run on a node that has been silent.
    if (moment.nowMs - node.lastSyncMs > LEASE_MS || !mayTake(node, lease, requirement)) continue
    const share = freeCpus / Math.max(1, node.capacity.cpus)
    const isAvoided = lease.terms?.avoid.includes(node.peerId) === true
    // A job that asks for a range of processors ends sooner where more of them are free.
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
  return offeredBy(node, lease.terms?.class ?? '').some(
    ({ environment, count }) =>
      count > 0 &&
      environmentFor(requirement, { ...node, environments: [environment] }) !== undefined,
  )
}

/** For a job that several nodes build: whether this node builds it or has built it. Its vote would count only once. */
function isBarred(node: NodeEntry, { job, attempt, terms }: Lease): boolean {
  if (terms?.barred === undefined) return false
  if (terms.barred.includes(node.peerId)) return true
  for (const { id, lease, finished } of node.relayed.values())
    if (id !== attempt && lease?.job === job && finished === undefined) return true
  return false
}
