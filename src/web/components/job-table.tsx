/** Tables of jobs, with a link and a status note for each job. */
import { decisiveAttempt } from '../../wire/api/decisive-attempt.ts'
import { jobNote } from '../../views/job-note.ts'
import { shortName } from '../../views/short-name.ts'
import { workTimeOf } from '../../views/spans.ts'
import { now } from '../time.ts'
import type { AttemptView, JobView, RequestView } from '../../wire/api/api.ts'
import { Link, WrappableName, StateBadge, ElapsedTime } from './basics.tsx'
import { Table, type Column } from './table.tsx'
import { pathOf } from '../../wire/routes/route-path.ts'

export const stateOfJob = ({ cached, held, state }: JobView): string =>
  cached ? 'cached' : held !== undefined && state === 'waiting' ? 'held' : state

const MAIN: readonly Column<JobView>[] = [
  { title: 'State', cell: (job) => <StateBadge state={stateOfJob(job)} /> },
  {
    title: 'Job',
    class: 'main',
    cell: (job) => (
      <>
        <Link to={`/jobs/${job.id}`}>
          <WrappableName text={shortName(job.name)} />
        </Link>
        <small class="note">
          {job.blockedBy === undefined ? (
            jobNote(job)
          ) : (
            <Link to={`/jobs/${job.blockedBy.job}`}>{jobNote(job)}</Link>
          )}
        </small>
      </>
    ),
  },
]

/** Returns the attempt that determines a job's state, or undefined while the job is waiting. */
const runOf = ({ state, attempts }: JobView): AttemptView | undefined =>
  state === 'waiting' ? undefined : decisiveAttempt(attempts)

const MACHINE: Column<JobView> = {
  title: 'Machine',
  cell: (job) => {
    const run = runOf(job)
    return run && <Link to={`/nodes/${encodeURIComponent(run.node)}`}>{run.node}</Link>
  },
}

const TOOK: Column<JobView> = {
  title: 'Took',
  class: 'number',
  sortKey: (job) => {
    const run = runOf(job)
    const { fromMs, toMs } = run ? workTimeOf(run, now()) : { fromMs: 1, toMs: 0 }
    return toMs - fromMs
  },
  cell: (job) => {
    const run = runOf(job)
    if (run === undefined) return null
    const { fromMs, toMs } = workTimeOf(run, now())
    return <ElapsedTime fromMs={fromMs} toMs={run.endedAt === null ? null : toMs} />
  },
}

/** API path of the active requests, for job lists that span several requests. */
export const ACTIVE_REQUESTS_PATH = pathOf('GET /api/requests', {
  query: { state: 'running,waiting', limit: 500, outputs: '0' },
})

function columnsOf(requests: readonly RequestView[]): readonly Column<JobView>[] {
  const known = new Map(requests.map((request) => [request.id, request]))
  return [
    {
      title: 'Request',
      cell: ({ request }) => (
        <Link to={`/requests/${request}`}>
          <WrappableName text={known.get(request)?.name ?? request} />
        </Link>
      ),
    },
    { title: 'By', class: 'wide', cell: ({ request }) => known.get(request)?.user },
  ]
}

export const JobTable = ({ jobs }: { readonly jobs: readonly JobView[] }) => (
  <Table label="Jobs" rows={jobs} columns={[...MAIN, MACHINE, TOOK]} keyOf={({ id }) => id} />
)

/** Lists jobs from several requests: either running on one machine, or queued (without a duration column). */
export const MultiRequestJobTable = ({
  jobs,
  requests,
  isRunning,
}: {
  readonly jobs: readonly JobView[]
  readonly requests: readonly RequestView[]
  readonly isRunning: boolean
}) => (
  <Table
    label="Jobs"
    rows={jobs}
    columns={[...MAIN, ...columnsOf(requests), ...(isRunning ? [TOOK] : [])]}
    keyOf={({ id }) => id}
  />
)
