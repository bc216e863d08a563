/** The queue page: waiting jobs, their wait reasons, and usage by user. */
import type { JobView, RequestView, TopSnapshot } from '../../wire/api/api.ts'
import { useLive } from '../live.ts'
import { Card, Empty, ProblemNote, PagePlaceholder } from '../parts/basics.tsx'
import { ACTIVE_REQUESTS, SharedJobTable } from '../parts/job-table.tsx'
import { Users, WaitReasonsCard } from './overview.tsx'

const LIMIT = 500

interface Answers {
  readonly top: Pick<TopSnapshot, 'totals' | 'waiting' | 'users'>
  readonly jobs: readonly JobView[]
  readonly requests: readonly RequestView[]
}

export function Queue() {
  const { answers, problem } = useLive<Answers>({
    top: '/api/top#totals,waiting,users',
    jobs: `/api/jobs?state=waiting&limit=${LIMIT}`,
    requests: ACTIVE_REQUESTS,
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
        <Users users={top.users} />
      </div>
      <Card title={`Waiting jobs${jobs.length === LIMIT ? `, ${LIMIT} of them` : ''}`}>
        {jobs.length === 0 ? (
          <Empty>The queue is empty.</Empty>
        ) : (
          <SharedJobTable jobs={jobs} requests={requests} isRunning={false} />
        )}
      </Card>
    </>
  )
}
