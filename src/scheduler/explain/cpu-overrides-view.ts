/** API view of the CPU count overrides that users have set on nodes and jobs. */
import type { CpuOverridesView } from '../../wire/machines/cpu-overrides.ts'
import type { EventTime } from '../state/events.ts'
import { isStepUnfinished, isAttemptLive } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { ReadonlyScheduler } from './readonly-scheduler.ts'
import { nodeCpuOverrideView, cpuOverrideView } from './cpu-override-view.ts'
import { nodesSelected } from './node-status-view.ts'
import { subtreeCpuCounts } from '../tree/subtree-offer.ts'
import { jobState } from './views.ts'

/** Maximum number of jobs listed, newest requests first. */
const JOBS_NAMED_MAX = 1_000

/** Lists all overrides, or only those for `selector`. O(nodes * overrides + steps). */
export function cpuOverridesView(
  scheduler: ReadonlyScheduler,
  eventTime: EventTime,
  selector?: string,
): CpuOverridesView {
  const orders = scheduler.cpuOverrides
    .active()
    .filter((order) => selector === undefined || order.selector === selector)
  return {
    nodes: orders.map((order) => ({
      selector: order.selector,
      ...nodeCpuOverrideView(order, eventTime),
      nodes: nodesSelected(scheduler, order.selector).map(cpusOf),
    })),
    jobs: selector === undefined ? jobsOf(scheduler) : [],
  }
}

function cpusOf(node: NodeEntry): CpuOverridesView['nodes'][number]['nodes'][number] {
  const { total, busy } = subtreeCpuCounts(node)
  const { record, peerId, state } = node
  return { name: record.name, peerId, state, cpus: total, busy }
}

function jobsOf({ state }: ReadonlyScheduler): CpuOverridesView['jobs'] {
  const jobs: CpuOverridesView['jobs'] = []
  for (const request of [...state.requests.values()].toReversed()) {
    if (request.state !== 'active') continue
    for (const step of request.steps.loaded()) {
      if (step.slots === undefined || !isStepUnfinished(step)) continue
      jobs.push({
        job: step.id,
        name: step.derivation.name,
        request: request.wire.id,
        state: jobState(step),
        has: step.job?.attempts.find(isAttemptLive)?.allotted ?? null,
        ...cpuOverrideView(step.slots),
      })
      if (jobs.length >= JOBS_NAMED_MAX) return jobs
    }
  }
  return jobs
}
