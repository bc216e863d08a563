/** Sums up what each machine has done for a request. */
import type { AttemptView } from '../wire/api/api.ts'
import type { MachineLoad } from '../wire/api/utilization.ts'
import { lendingOf } from '../wire/jobs/lending.ts'
import { lenderRunsOf } from './lending.ts'
import { workTimeOf } from './spans.ts'

interface Work extends Omit<MachineLoad, 'activeMs'> {
  readonly fromMs: number
  readonly toMs: number
}

function workOf(attempt: AttemptView, nowMs: number): Work[] {
  const { node, usage, phases, endedAt } = attempt
  const time = workTimeOf(attempt, nowMs)
  const run = { ...time, phases, toMs: endedAt === null ? null : time.toMs }
  return [
    { node, jobs: 1, cpuMs: usage?.cpuMs ?? 0, ...time },
    ...lenderRunsOf(run, lendingOf(attempt)).map(({ lender: { name, cpuMs }, fromMs, toMs }) => ({
      node: name,
      jobs: 0,
      cpuMs,
      fromMs,
      toMs: toMs ?? nowMs,
    })),
  ]
}

/** The machines with the most CPU time come first. */
export function machineLoadsOf(attempts: Iterable<AttemptView>, nowMs: number): MachineLoad[] {
  const all = Iterator.from(attempts).flatMap((attempt) => workOf(attempt, nowMs))
  return [...Map.groupBy(all, ({ node }) => node)]
    .map(([node, works]) => {
      const load = { node, jobs: 0, cpuMs: 0, activeMs: 0 }
      let untilMs = 0
      for (const { jobs, cpuMs, fromMs, toMs } of works.toSorted((a, b) => a.fromMs - b.fromMs)) {
        load.jobs += jobs
        load.cpuMs += cpuMs
        load.activeMs += Math.max(0, Math.round(toMs - Math.max(fromMs, untilMs)))
        untilMs = Math.max(untilMs, toMs)
      }
      return load
    })
    .toSorted((a, b) => b.cpuMs - a.cpuMs || a.node.localeCompare(b.node))
}
