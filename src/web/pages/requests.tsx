/** All requests that the mesh remembers, by state, user and the details of builds. */
import type { RequestView } from '../../wire/api/api.ts'
import { useLiveResponses } from '../live.ts'
import { Card, EmptyState, Loading, ProblemNote } from '../components/basics.tsx'
import { useInputDraft } from '../components/draft.ts'
import { RequestTable } from '../components/request-table.tsx'
import { setQuery } from '../route.ts'
import { newestFirst } from './overview.tsx'
import { BUILD_FIELDS } from '../../wire/jobs/build-fields.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const LIMIT = 500
const STATES = ['', 'running,waiting', 'failed', 'done', 'cancelled'] as const
const STATE_TEXTS: Readonly<Record<(typeof STATES)[number], string>> = {
  '': 'all',
  'running,waiting': 'going on',
  failed: 'failed',
  done: 'done',
  cancelled: 'cancelled',
}

const FILTERS = [{ filter: 'user', title: 'By' }, ...BUILD_FIELDS]

function Filter({ filter, title, value }: Record<'filter' | 'title' | 'value', string>) {
  const draft = useInputDraft(value, (field) => {
    setQuery({ [filter]: field.value.trim() })
    return true
  })
  return (
    <label>
      {title}{' '}
      <input
        type="search"
        size={16}
        placeholder={filter === 'user' ? 'anybody, or ann*' : 'any'}
        {...draft}
      />
    </label>
  )
}

export function RequestListPage({ query }: { readonly query: URLSearchParams }) {
  const state = query.get('state') ?? ''
  const asked = {
    limit: LIMIT,
    outputs: '0',
    state: state || undefined,
    ...Object.fromEntries(FILTERS.map(({ filter }) => [filter, query.get(filter) || undefined])),
  }
  const { answers, problem } = useLiveResponses<{ readonly requests: readonly RequestView[] }>({
    requests: pathOf('GET /api/requests', { query: asked }),
  })
  const { requests } = answers
  return (
    <>
      <h1>Requests</h1>
      <div class="filters">
        <span class="choice" role="group" aria-label="State">
          {STATES.map((one) => (
            <button
              key={one}
              type="button"
              aria-pressed={one === state}
              onClick={() => setQuery({ state: one })}
            >
              {STATE_TEXTS[one]}
            </button>
          ))}
        </span>
        {FILTERS.map((one) => (
          <Filter key={one.filter} {...one} value={query.get(one.filter) ?? ''} />
        ))}
      </div>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <Card>
        {requests === undefined ? (
          problem === undefined && <Loading />
        ) : requests.length === 0 ? (
          <EmptyState>There is no such request.</EmptyState>
        ) : (
          <RequestTable requests={newestFirst(requests)} />
        )}
      </Card>
      {requests?.length === LIMIT && (
        <p class="dim">
          These are the newest {LIMIT}; <code>mesh requests</code> lists more.
        </p>
      )}
    </>
  )
}
