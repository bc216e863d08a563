/** Lists the workers of the subtree that take part in lending, with their idle CPUs. */
import type { Environment } from '../../wire/jobs/environment.ts'
import { lenderTestOf, mayLend } from '../match/lending-rules.ts'
import { capacityForWaitingJobs } from '../match/match.ts'
import type { Attempt } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'

/** A worker lends a CPU only if it has this much free memory for the compiler. */
const BYTES_PER_LENT_CPU = 256 * 2 ** 20
/** A lender needs this fraction of the speed of the build's worker, or the build would wait for its compiles. */
const SPEED_RATIO_MIN = 0.5

export interface Lender {
  readonly peerId: string
  /** The worker itself, or the relay above it. */
  readonly via: NodeEntry
  readonly environments: readonly Environment[]
  readonly speed: number
  /** Undefined if the worker is drained, full or in quarantine. */
  readonly idleCpus: number | undefined
}

export const isFastEnough = (lender: { speed: number }, home: { speed: number }): boolean =>
  lender.speed >= SPEED_RATIO_MIN * home.speed

const takesPart = ({ connected, ackSeq, lending }: NodeEntry): boolean =>
  connected && ackSeq > 0 && lending !== undefined

/** Returns the lenders by peer id. A relay names its own only while this node seeks lenders. */
export function lendersOf({ nodes, members, state }: SchedulerContext): Map<string, Lender> {
  const lenders = new Map<string, Lender>()
  for (const via of nodes.values()) {
    if (!takesPart(via)) continue
    const isReady = via.state === 'ready'
    if (via.bundle === undefined) {
      const { peerId, environments, speed } = via
      const idleCpus = isReady ? idleCpusOf(via) : undefined
      lenders.set(peerId, { peerId, via, environments, speed, idleCpus })
      continue
    }
    for (const { peerId, environments, speed, idleCpus } of via.lending?.offers ?? []) {
      if (peerId !== via.peerId && members.of(peerId)?.via !== via.peerId) continue
      lenders.set(peerId, {
        peerId,
        via,
        environments: environments.flatMap((index) => via.environments[index] ?? []),
        speed,
        idleCpus: isReady ? idleCpus : undefined,
      })
    }
  }
  for (const peerId of state.nodeFacts.revoked.keys()) lenders.delete(peerId)
  return lenders
}

function idleCpusOf(node: NodeEntry): number {
  if (node.load?.exhausted !== undefined || node.keptRoom !== undefined) return 0
  const { cpus, memoryBytes } = capacityForWaitingJobs(node)
  return Math.max(0, Math.min(cpus, Math.floor(memoryBytes / BYTES_PER_LENT_CPU)))
}

/**
 * Returns how many CPUs the attempt's possible lenders have, idle or not; 0 if it may not lend. A relay counts with its
 * whole subtree if one of its environments fits. O(nodes) for an attempt that may lend.
 */
export function lendableCpusOf({ nodes }: SchedulerContext, attempt: Attempt): number {
  const home = nodes.get(attempt.node.peerId)
  if (home?.lending === undefined || !mayLend(attempt)) return 0
  const fits = lenderTestOf(attempt)
  let cpus = 0
  for (const node of nodes.values()) {
    if (!takesPart(node) || node.state !== 'ready' || !node.environments.some(fits)) continue
    if (node.bundle !== undefined)
      cpus += node.bundle.cpus.total - (node === home ? node.capacity.cpus : 0)
    else if (node !== home && isFastEnough(node, home)) cpus += node.capacity.cpus
  }
  return cpus
}
