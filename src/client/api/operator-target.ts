/** Resolves the target of an operator action (cancel, hold, boost, …): a whole request, or one job. */
import { MeshError } from '../../base/errors.ts'
import { JobView, RequestView } from '../../wire/api/api.ts'
import type { Client } from './client.ts'
import { ignoreNotFound } from './not-found.ts'
import { fetchJobs, resolveJob } from './resolve-job.ts'

export type OperatorTarget =
  | { readonly kind: 'request'; readonly id: string }
  | { readonly kind: 'job'; readonly id: string }

/**
 * Resolves an id or id prefix, REQUEST/NAME, or a name (the newest job with that name, else the newest request).
 * Rejects text that matches both a job name and an id prefix. Throws MESH0601 or MESH0602.
 */
export async function resolveOperatorTarget(client: Client, text: string): Promise<OperatorTarget> {
  if (text.includes('/')) return { kind: 'job', id: (await resolveJob(client, text)).id }
  if (text.startsWith('j-')) return { kind: 'job', id: text }
  if (text.startsWith('r-')) return { kind: 'request', id: text }
  const [named] = (await fetchJobs(client, { name: text })).filter(({ name }) => name === text)
  const request = await ignoreNotFound(
    client.call('GET /api/requests/{id}', RequestView, { id: text }),
  )
  if (named !== undefined && request?.id.startsWith(`r-${text}`) === true)
    throw new MeshError(
      'MESH0602',
      `"${text}" may be the derivation ${named.name} (${named.id}) or the request ${request.id}`,
    )
  if (named !== undefined) return { kind: 'job', id: named.id }
  if (request !== undefined) return { kind: 'request', id: request.id }
  const job = await client.call('GET /api/jobs/{id}', JobView, { id: text })
  return { kind: 'job', id: job.id }
}
