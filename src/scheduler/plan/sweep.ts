/**
 * Periodically rechecks all nodes and jobs, in case incremental matching missed a change. While nothing happens, a
 * longer queue is rechecked less often, so that the cost does not grow with it.
 */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { WaitingJobs } from './waiting.ts'
import type { UserlandUnbinder } from './unbinding.ts'
import type { Matcher } from './matcher.ts'
import type { Stragglers } from './stragglers.ts'
import type { FarmMeter } from '../nodes/farm-meter.ts'

export const SWEEP_INTERVAL_MS = 5_000
/** Number of waiting jobs that are rechecked per interval, on average, while nothing happens. */
const QUIET_JOBS = 64

interface Deps {
  readonly farmMeter: FarmMeter
  readonly queues: JobClassQueues
  readonly placementIndex: NodePlacementIndex
  readonly reach: InputReachability
  readonly waiting: WaitingJobs
  readonly unbinding: UserlandUnbinder
  readonly matcher: Matcher
  readonly stragglers: Stragglers
}

export class PeriodicSweep {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  #lastMs = 0
  /** The situation in which the jobs were last rechecked, and the number of intervals since. */
  #checked = { situation: '', count: 0 }

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    const isIdle = this.#context.state.openJobs.size === 0
    return isIdle ? Number.POSITIVE_INFINITY : this.#lastMs + SWEEP_INTERVAL_MS
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    if (nowMs - this.#lastMs < SWEEP_INTERVAL_MS) return
    this.#lastMs = nowMs
    this.#deps.farmMeter.read()
    this.#deps.reach.refresh()
    const areJobsDue = this.#areJobsDue()
    if (areJobsDue) this.#deps.queues.outdate()
    this.#deps.waiting.sweep()
    this.#deps.unbinding.sweep()
    if (areJobsDue) this.#deps.waiting.refresh()
    this.#deps.matcher.sweep()
    if (areJobsDue) this.#deps.matcher.reconsider()
    this.#deps.stragglers.sweep()
  }

  #areJobsDue(): boolean {
    const { state, nodes } = this.#context
    const { queues, placementIndex } = this.#deps
    const states = Array.from(nodes.values(), (node) => [node.state, node.connected])
    const situation = [state.factSeq, placementIndex.version, ...states].join()
    const count = (this.#checked.count += 1)
    if (situation === this.#checked.situation && count * QUIET_JOBS < queues.jobCount) return false
    this.#checked = { situation, count: 0 }
    return true
  }
}
