/** The dashboard's entry point: the navigation bar, and the page selected by the URL. */
import { render } from 'preact'
import { useEffect, useLayoutEffect, useState } from 'preact/hooks'
import { formatDuration } from '../base/units.ts'
import { REPORT_ELEMENT_ID } from '../views/report.ts'
import type { WhoAmI } from '../wire/api/members.ts'
import { getJson, problemOf, redirectToLogin } from './api.ts'
import { useConnection } from './live.ts'
import { EmptyState, Link, useNow } from './components/basics.tsx'
import { CliEquivalentNote } from './components/cli-equivalent.tsx'
import { AuditPage } from './pages/audit.tsx'
import { CachePage } from './pages/cache.tsx'
import { CacheListPage } from './pages/caches.tsx'
import { JobPage } from './pages/job.tsx'
import { MembersPage } from './pages/members.tsx'
import { NodePage } from './pages/node.tsx'
import { NodeListPage } from './pages/nodes.tsx'
import { OverviewPage } from './pages/overview.tsx'
import { PackagePage } from './pages/package.tsx'
import { QueuePage } from './pages/queue.tsx'
import { StandaloneReportPage } from './pages/report.tsx'
import { LiveRequestPage } from './pages/request.tsx'
import { RequestListPage } from './pages/requests.tsx'
import { SetPage } from './pages/set.tsx'
import { SetListPage } from './pages/sets.tsx'
import { StorePage } from './pages/store.tsx'
import { usePageRoute, type PageRoute } from './route.ts'
import { later } from './time.ts'
import { CurrentUserContext, readsOnlyBuilds } from './current-user.ts'
import { pathOf } from '../wire/routes/route-path.ts'

/** Navigation entries: first path segment, title, and the required permission if any. */
const PAGES: readonly (readonly [page: string, title: string, needs?: string])[] = [
  ['', 'Overview'],
  ['requests', 'Requests'],
  ['sets', 'Sets'],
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
      return <OverviewPage />
    case 'requests':
      return id === '' ? <RequestListPage query={query} /> : <LiveRequestPage key={id} id={id} />
    case 'sets': {
      const name = query.get('package')
      if (id === '') return <SetListPage />
      if (name === null) return <SetPage key={id} set={id} query={query} />
      return <PackagePage key={`${id}/${name}`} set={id} name={name} run={query.get('run')} />
    }
    case 'jobs':
      return <JobPage key={id} id={id} run={query.get('run') ?? ''} />
    case 'queue':
      return <QueuePage />
    case 'nodes':
      return id === '' ? <NodeListPage query={query} /> : <NodePage key={id} name={id} />
    case 'store':
      return <StorePage />
    case 'caches':
      return id === '' ? <CacheListPage /> : <CachePage key={id} name={id} query={query} />
    case 'members':
      return <MembersPage />
    case 'audit':
      return <AuditPage />
    default:
      return <EmptyState>There is no such page.</EmptyState>
  }
}

function App() {
  const route = usePageRoute()
  const who = useWho()
  const place = readsOnlyBuilds(who) && route.page === '' ? { ...route, page: 'requests' } : route
  const pages = PAGES.filter(([page, , needs]) =>
    readsOnlyBuilds(who)
      ? page === 'requests' || page === 'sets'
      : needs === undefined || who?.may?.includes(needs),
  )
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
          {pages.map(([page, text]) => (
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
          ))}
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
        {!readsOnlyBuilds(who) && <CliEquivalentNote place={place} />}
      </main>
    </CurrentUserContext.Provider>
  )
}

const RETRY_MS = 1_000

function useWho(): WhoAmI | undefined {
  const [who, setWho] = useState<WhoAmI>()
  useEffect(() => {
    const find = (): void => {
      getJson(pathOf('GET /api/whoami')).then(setWho, (error: unknown) => {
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
const report = document.querySelector(`#${REPORT_ELEMENT_ID}`)?.textContent
if (place !== null)
  render(
    report === undefined ? <App /> : <StandaloneReportPage report={JSON.parse(report)} />,
    place,
  )
