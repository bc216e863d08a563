/** Fetches the ids and names, with descriptions, that complete placeholders such as `JOB` and `NODE`. */
import * as z from 'zod'
import { JobView, NodeView, RequestView } from '../../wire/api/api.ts'
import type { Client } from '../../client/api/client.ts'
import { jobStateWord, requestStateWord } from '../views/query-views.ts'

export type CompletionItem = readonly [word: string, text: string]

const LIMIT = 100

const namesAt =
  (path: string) =>
  async (client: Client): Promise<CompletionItem[]> =>
    (await client.json(z.array(z.object({ name: z.string() })), path)).map(({ name }) => [name, ''])

export const PLACEHOLDER_COMPLETERS: Readonly<
  Record<string, (client: Client) => Promise<CompletionItem[]>>
> = {
  async REQUEST(client) {
    const path = `/api/requests?limit=${LIMIT}&outputs=0`
    const rows = await client.json(z.array(RequestView), path)
    return rows.map((row) => [row.id, `${row.name}, ${requestStateWord(row)}`])
  },
  async JOB(client) {
    const rows = await client.json(z.array(JobView), `/api/jobs?limit=${LIMIT}`)
    return rows.map((row) => [row.id, `${row.name}, ${jobStateWord(row)}`])
  },
  async NODE(client) {
    const rows = await client.json(z.array(NodeView), '/api/nodes')
    return rows.map(({ name, state }) => [name, state])
  },
  MACHINE: namesAt('/api/machines'),
  IMAGE: namesAt('/api/images'),
  CACHE: namesAt('/api/caches'),
  SECRET: namesAt('/api/secrets'),
}
