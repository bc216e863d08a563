/** The dashboard's entry point: the navigation bar, and the page selected by the URL. */
import { render } from 'preact'
import { useEffect, useLayoutEffect, useState } from 'preact/hooks'
import { formatDuration } from '../base/units.ts'
import { REPORT_ID } from '../views/report.ts'
import type { WhoAmI } from '../wire/api/members.ts'
import { getJson, problemOf, redirectToLogin } from './api.ts'
import { useConnection } from './live.ts'
import { Empty, Link, useNow } from './parts/basics.tsx'
import { CliEquivalentNote } from './parts/cli-equivalent.tsx'
import { Audit } from './pages/audit.tsx'
import { Cache } from './pages/cache.tsx'
import { Caches } from './pages/caches.tsx'
import { Job } from './pages/job.tsx'
import { Members } from './pages/members.tsx'
import { Node } from './pages/node.tsx'
import { Nodes } from './pages/nodes.tsx'
import { Overview } from './pages/overview.tsx'
import { Queue } from './pages/queue.tsx'
import { Report } from './pages/report.tsx'
import { Request } from './pages/request.tsx'
import { Requests } from './pages/requests.tsx'
import { Store } from './pages/store.tsx'
import { usePageRoute, type PageRoute } from './route.ts'
import { later } from './time.ts'
import { CurrentUserContext } from './current-user.ts'

/** Navigation entries: first path segment, title, and the required permission if any. */
const PAGES: readonly (readonly [page: string, title: string, needs?: string])[] = [
  ['', 'Overview'],
  ['requests', 'Requests'],
  ['queue', 'Queue'],
  ['nodes', 'Nodes'],
  ['store', 'Store'],
  ['caches', 'Caches'],
  ['members', 'Members', 'members'],
  ['audit', 'Audit'],
]

function pageOf({ page, id, query }: PageRoute) {
  switch (page) {
    case '':
      return <Overview />
    case 'requests':
      return id === '' ? <Requests query={query} /> : <Request key={id} id={id} />
    case 'jobs':
      return <Job key={id} id={id} run={query.get('run') ?? ''} />
    case 'queue':
      return <Queue />
    case 'nodes':
      return id === '' ? <Nodes query={query} /> : <Node key={id} name={id} />
    case 'store':
      return <Store />
    case 'caches':
      return id === '' ? <Caches /> : <Cache key={id} name={id} query={query} />
    case 'members':
      return <Members />
    case 'audit':
      return <Audit />
    default:
      return <Empty>There is no such page.</Empty>
  }
}

function App() {
  const place = usePageRoute()
  const who = useWho()
  const title = PAGES.find(([page]) => page === place.page)?.[1] ?? 'Job'
  // Set a default title that pages may override. Changing only the query must not reset it.
  useLayoutEffect(() => {
    document.title = `${place.id === '' ? title : place.id} · mesh`
  }, [place.page, place.id])
  return (
    <CurrentUserContext.Provider value={who}>
      <a class="skip" href="#main">
        To the page
      </a>
      <header class="bar">
        <Link to="/" class="logo">
          mesh
        </Link>
        <nav aria-label="Pages">
          {PAGES.filter(([, , needs]) => needs === undefined || who?.may?.includes(needs)).map(
            ([page, text]) => (
              <a
                key={page}
                href={`/${page}`}
                aria-current={
                  page === place.page || (page === 'requests' && place.page === 'jobs')
                    ? 'page'
                    : undefined
                }
              >
                {text}
              </a>
            ),
          )}
        </nav>
        <Connected />
        {who !== undefined && (
          <form method="post" action="/logout">
            <span class="wide">{who.user}</span> <button>Log out</button>
          </form>
        )}
      </header>
      <main id="main" tabIndex={-1}>
        {pageOf(place)}
        <CliEquivalentNote place={place} />
      </main>
    </CurrentUserContext.Provider>
  )
}

const RETRY_MS = 1_000

function useWho(): WhoAmI | undefined {
  const [who, setWho] = useState<WhoAmI>()
  useEffect(() => {
    const find = (): void => {
      getJson<WhoAmI>('/api/whoami').then(setWho, (error: unknown) => {
        if (problemOf(error).status === 403) redirectToLogin()
        else later(RETRY_MS, find)
      })
    }
    find()
  }, [])
  return who
}

function Connected() {
  const { isLive, atMs } = useConnection()
  return (
    <span class={`connected${isLive ? ' is-live' : ''}`}>
      <span role="status">{isLive ? 'live' : 'no answer'}</span>
      {!isLive && <Silent sinceMs={atMs} />}
    </span>
  )
}

/** Shows the time since the last event. Kept outside the status element, which screen readers announce on each change. */
const Silent = ({ sinceMs }: { readonly sinceMs: number }) => (
  <> for {formatDuration(useNow() - sinceMs)}</>
)

const place = document.querySelector('#app')
const report = document.querySelector(`#${REPORT_ID}`)?.textContent
if (place !== null)
  render(report === undefined ? <App /> : <Report report={JSON.parse(report)} />, place)
