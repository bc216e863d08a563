/** The footer that shows the CLI command and API URL equivalent to the current page. */
import type { PageRoute } from '../route.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

/** The command and API path for each page, in its list and detail forms. */
const TWINS: Readonly<Record<string, readonly [list: Twin, one: Twin]>> = {
  '': [
    ['top', pathOf('GET /api/top')],
    ['top', pathOf('GET /api/top')],
  ],
  requests: [
    ['requests', pathOf('GET /api/requests')],
    ['requests ID', pathOf('GET /api/requests/{id}', { id: 'ID' })],
  ],
  jobs: [
    ['jobs', pathOf('GET /api/jobs')],
    ['jobs show ID', pathOf('GET /api/jobs/{id}', { id: 'ID' })],
  ],
  queue: [
    ['jobs --state waiting', pathOf('GET /api/jobs', { query: { state: 'waiting' } })],
    ['jobs', pathOf('GET /api/jobs')],
  ],
  nodes: [
    ['nodes', pathOf('GET /api/nodes')],
    ['nodes ID', pathOf('GET /api/nodes')],
  ],
  store: [
    ['du', pathOf('GET /api/storage')],
    ['du', pathOf('GET /api/storage')],
  ],
  caches: [
    ['cache ls', pathOf('GET /api/caches')],
    ['cache show ID', pathOf('GET /api/caches/{id}', { id: 'ID' })],
  ],
  members: [
    ['members', pathOf('GET /api/members')],
    ['members', pathOf('GET /api/members')],
  ],
  audit: [
    ['audit', pathOf('GET /api/deeds')],
    ['audit', pathOf('GET /api/deeds')],
  ],
}
type Twin = readonly [command: string, path: string]

export function CliEquivalentNote({ place: { page, id } }: { readonly place: PageRoute }) {
  const twins = TWINS[page]
  if (twins === undefined) return null
  const [command, path] = twins[id === '' ? 0 : 1]
  return (
    <footer class="twin">
      The same in a terminal: <code>mesh {command.replace('ID', id)} --json</code>, or{' '}
      <a href={path.replace('ID', encodeURIComponent(id))} target="_blank">
        as JSON
      </a>
    </footer>
  )
}
