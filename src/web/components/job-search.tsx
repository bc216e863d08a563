/** The jobs of a request that has too many for the browser. The root filters them by state and name. */
import { useEffect, useState } from 'preact/hooks'
import { countsWithoutDownloads } from '../../views/build.ts'
import type { JobView, RequestView } from '../../wire/api/api.ts'
import { useLiveResponses } from '../live.ts'
import { setQuery } from '../route.ts'
import { later } from '../time.ts'
import { Card, EmptyState, Loading } from './basics.tsx'
import { JobTable } from './job-table.tsx'
import { ListFilters } from './list-filters.tsx'
import { pathOf } from '../../wire/routes/route-path.ts'
import type { QueryOf } from '../../wire/routes/route-types.ts'

const ROWS_MAX = 200
/** The pause in typing after which the root is asked. */
const TYPING_MS = 300

export function JobSearch({ request }: { readonly request: RequestView }) {
  const { failed, running, waiting, built, cached, cancelled, total } =
    countsWithoutDownloads(request)
  const downloads = request.downloads?.total ?? 0
  const groups = Object.entries({
    failed,
    running,
    waiting,
    done: built + cached,
    cancelled,
    downloads,
    all: total,
  }).filter(([, count]) => count > 0)
  const query = new URLSearchParams(location.search)
  const sought = query.get('name') ?? ''
  const [firstGroup] = useState(groups[0]?.[0])
  const group = query.get('state') ?? (sought === '' ? firstGroup : undefined) ?? 'all'
  const [name, setName] = useState(sought)
  useEffect(() => {
    const timer = later(TYPING_MS, () => setName(sought))
    return () => timer[Symbol.dispose]()
  }, [sought])
  const states = group === 'running' ? 'running,leased' : group
  const filter: QueryOf<'GET /api/jobs'> = {
    request: request.id,
    limit: ROWS_MAX,
    downloads: group === 'downloads' ? '1' : '0',
    name: name === '' ? undefined : `*${name}*`,
    state: ['all', 'downloads', 'slowest'].includes(group) ? undefined : states,
    order: group === 'slowest' ? group : undefined,
  }
  const { jobs } = useLiveResponses<{ jobs: readonly JobView[] }>({
    jobs: pathOf('GET /api/jobs', { query: filter }),
  }).answers
  return (
    <Card
      title="Jobs"
      aside={
        <ListFilters
          of="Jobs"
          groups={built > 0 ? [...groups, ['slowest']] : groups}
          group={group}
          sought={sought}
          onGroup={(state) => setQuery({ state })}
          onSought={(text) => setQuery({ name: text })}
        />
      }
    >
      {jobs === undefined && <Loading />}
      {jobs?.length === 0 && <EmptyState>There is no such job.</EmptyState>}
      {jobs?.length === ROWS_MAX && (
        <p class="dim">These are the first {ROWS_MAX}. Search by name for others.</p>
      )}
      {jobs !== undefined && jobs.length > 0 && <JobTable jobs={jobs} />}
    </Card>
  )
}
