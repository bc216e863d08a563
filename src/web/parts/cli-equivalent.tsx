/** The footer that shows the CLI command and API URL equivalent to the current page. */
import type { PageRoute } from '../route.ts'

/** The command and API path for each page, in its list and detail forms. */
const TWINS: Readonly<Record<string, readonly [list: Twin, one: Twin]>> = {
  '': [
    ['top', '/api/top'],
    ['top', '/api/top'],
  ],
  requests: [
    ['requests', '/api/requests'],
    ['requests ID', '/api/requests/ID'],
  ],
  jobs: [
    ['jobs', '/api/jobs'],
    ['jobs show ID', '/api/jobs/ID'],
  ],
  queue: [
    ['jobs --state waiting', '/api/jobs?state=waiting'],
    ['jobs', '/api/jobs'],
  ],
  nodes: [
    ['nodes', '/api/nodes'],
    ['nodes ID', '/api/nodes'],
  ],
  store: [
    ['du', '/api/storage'],
    ['du', '/api/storage'],
  ],
  caches: [
    ['cache ls', '/api/caches'],
    ['cache show ID', '/api/caches/ID'],
  ],
  members: [
    ['members', '/api/members'],
    ['members', '/api/members'],
  ],
  audit: [
    ['audit', '/api/deeds'],
    ['audit', '/api/deeds'],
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
