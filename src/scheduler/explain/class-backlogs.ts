/** Estimates how long each job class will wait, and how much additional machines would help. */
import type { EndTimeEstimator } from '../nodes/end-time-estimator.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { WaitReasonKind } from '../../wire/api/api.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { ClassNodeMatchCache } from './class-node-match-cache.ts'
import type { QueueOrder } from './order.ts'
import type { WaitReasons } from './reason.ts'
import { estimateStart } from './start.ts'

/** Wait reasons that additional machines could resolve. */
const FOR_ROOM: ReadonlySet<WaitReasonKind | undefined> = new Set<WaitReasonKind>([
  'busy',
  'power',
  'share',
  'faster',
  'reserved',
  'away',
  'unsatisfiable',
])

/** A node that is expected to be ready in `inMs`. */
export interface BootingNode {
  readonly node: NodeEntry
  readonly inMs: number
}

export interface ClassBacklog {
  /** Derivation name of the last job in the class. */
  readonly name: string
  readonly count: number
  /** How long the job at the back of the class's queue has waited. */
  readonly waitedMs: number
  readonly cpus: number
  /** Nodes that could run the jobs, online or not. */
  readonly possible: readonly NodeEntry[]
  readonly hasPresent: boolean
  /** Estimates the last job's wait if the `coming` nodes are added; undefined with too few measurements. */
  startMs(coming: readonly BootingNode[]): number | undefined
}

interface Deps {
  readonly queues: JobClassQueues
  readonly order: QueueOrder
  readonly reasons: WaitReasons
  readonly matchCache: ClassNodeMatchCache
  readonly ends: EndTimeEstimator
}

/** Returns the backlog of each class that waits for capacity. O(n log n) in waiting jobs, as is each `startMs` call. */
export function classBacklogsOf(
  context: SchedulerContext,
  deps: Deps,
  nowMs: number,
): ClassBacklog[] {
  const { queues, order, reasons, matchCache, ends } = deps
  const found: ClassBacklog[] = []
  for (const jobClass of queues.all) {
    const last = order.lastOf(jobClass)
    const [step] = last?.job.waiters ?? []
    if (last === undefined || step === undefined) continue
    if (!FOR_ROOM.has(reasons.of(step, nowMs)?.class)) continue
    const { requirement } = jobClass
    const { possible, present } = matchCache.of(requirement)
    found.push({
      name: step.derivation.name,
      count: last.count,
      waitedMs: Math.max(0, nowMs - last.job.waitingSinceMs),
      cpus: last.count * requirement.cpusMin,
      possible,
      hasPresent: present.length > 0,
      startMs: (coming) => {
        const question = { job: last.job, requirement, present, coming, nowMs, mayGuess: true }
        return estimateStart({ context, ends, order }, question).inMs
      },
    })
  }
  return found
}
