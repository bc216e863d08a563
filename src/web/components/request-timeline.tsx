/** A timeline of one request's attempts, grouped by machine. */
import { useMemo } from 'preact/hooks'
import type { JobView, RequestView } from '../../wire/api/api.ts'
import { lendingOf } from '../../wire/jobs/lending.ts'
import { lenderRunsOf } from '../../views/lending.ts'
import { Card } from './basics.tsx'
import type { TimelineRun } from './stream-layout.ts'
import { TaskTimeline } from './task-timeline.tsx'

const barsOf = ({ id: job, name, attempts }: JobView): TimelineRun[] =>
  attempts.flatMap((attempt) => {
    const { id, node, state, phases, startedAt, endedAt } = attempt
    const toMs = endedAt === null ? null : Date.parse(endedAt)
    const bar = { id, group: node, name, job, state, phases, fromMs: Date.parse(startedAt), toMs }
    const lent = lenderRunsOf(bar, lendingOf(attempt)).map(({ lender, ...times }) => ({
      ...bar,
      ...times,
      id: `${id}/${lender.peerId}`,
      group: lender.name,
      state: 'building',
      phases: {},
      lent: lender,
    }))
    return [bar, ...lent]
  })

export function RequestTimeline({
  request: { name, submittedAt, endedAt },
  jobs,
}: {
  readonly request: RequestView
  readonly jobs: readonly JobView[]
}) {
  const bars = useMemo(() => jobs.flatMap(barsOf), [jobs])
  if (bars.length === 0) return null
  const fromMs = bars.reduce((ms, bar) => Math.min(ms, bar.fromMs), Date.parse(submittedAt))
  const toMs = endedAt === null ? null : Date.parse(endedAt)
  return (
    <Card title="Timeline">
      <TaskTimeline label={`Runs of ${name}`} bars={bars} shown={{ fromMs, toMs }} />
    </Card>
  )
}
