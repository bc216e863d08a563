/** Helpers that call a daemon's API directly, without the `mesh` client. */
import { request } from 'node:http'
import type { Daemon } from '../../scripts/cluster.ts'
import { EntryJson, type Entry } from '../../src/wire/core/tree.ts'

/** Makes the daemon fetch all blobs of the entry. */
export async function fetchInto(daemon: Daemon, entry: Entry): Promise<void> {
  await askDaemon(daemon, 'POST', '/api/blobs/fetch', JSON.stringify([EntryJson.parse(entry)]))
}

/** Sends a request and returns the response body. Throws unless the status is 200. */
export function askDaemon(
  daemon: Daemon,
  method: 'GET' | 'POST' | 'PUT',
  path: string,
  body = '',
): Promise<string> {
  return new Promise((resolve, reject) => {
    const headers = { 'content-type': 'application/json' }
    // Use a new connection, because the daemon may close a kept-alive connection just as it is reused.
    const options = { socketPath: daemon.file.socket, method, path, headers, agent: false }
    const asked = request(options, (response) => {
      let text = ''
      response.setEncoding('utf8').on('data', (part: string) => (text += part))
      response.once('end', () => {
        if (response.statusCode === 200) resolve(text)
        else reject(new Error(`${daemon.name} answered ${response.statusCode}: ${text}`))
      })
      response.once('error', reject)
    })
    asked.once('error', reject)
    asked.end(body)
  })
}

/** Returns the sum of a metric's series whose labels contain `label`. */
export async function metric(daemon: Daemon, name: string, label = ''): Promise<number> {
  const answer = await fetch(`${daemon.file.http}/metrics`, { headers: { connection: 'close' } })
  let sum = 0
  for (const line of (await answer.text()).split('\n')) {
    const [, labels = '', value] = new RegExp(`^${name}(\\{.*\\})? (\\S+)$`).exec(line) ?? []
    if (value !== undefined && labels.includes(label)) sum += Number(value)
  }
  return sum
}
