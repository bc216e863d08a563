/** The queue page: waiting jobs, their wait reasons, and usage by user. */
import type { JobView, RequestView, TopSnapshot } from '../../wire/api/api.ts'
import { useLiveResponses, only } from '../live.ts'
import { Card, EmptyState, ProblemNote, PagePlaceholder } from '../components/basics.tsx'
import { ACTIVE_REQUESTS_PATH, MultiRequestJobTable } from '../components/job-table.tsx'
import { UserUsageCard, WaitReasonsCard } from './overview.tsx'
import { pathOf } from '../../wire/routes/route-path.ts'

const LIMIT = 500

interface Answers {
  readonly top: Pick<TopSnapshot, 'totals' | 'waiting' | 'users'>
  readonly jobs: readonly JobView[]
  readonly requests: readonly RequestView[]
}

export function QueuePage() {
  const { answers, problem } = useLiveResponses<Answers>({
    top: only(pathOf('GET /api/top'), 'totals', 'waiting', 'users'),
    jobs: pathOf('GET /api/jobs', { query: { state: 'waiting', limit: LIMIT } }),
    requests: ACTIVE_REQUESTS_PATH,
  })
  const { top, jobs, requests = [] } = answers
  if (top === undefined || jobs === undefined)
    return <PagePlaceholder title="Queue" problem={problem} />
  return (
    <>
      <h1>Queue</h1>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <div class="columns">
        <WaitReasonsCard waiting={top.waiting} />
        <UserUsageCard users={top.users} />
      </div>
      <Card title={`Waiting jobs${jobs.length === LIMIT ? `, ${LIMIT} of them` : ''}`}>
        {jobs.length === 0 ? (
          <EmptyState>The queue is empty.</EmptyState>
        ) : (
          <MultiRequestJobTable jobs={jobs} requests={requests} isRunning={false} />
        )}
      </Card>
    </>
  )
}
