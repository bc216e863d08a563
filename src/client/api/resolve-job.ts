/** Resolves a user's reference to jobs: an id or id prefix, an attempt, a request, REQUEST/NAME, or a name. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { formatTruncatedList } from '../../base/units.ts'
import { hashedNameGlob, shortName } from '../../views/short-name.ts'
import { JobView, LIST_ROWS_MAX } from '../../wire/api/api.ts'
import type { Client } from './client.ts'
import { ignoreNotFound } from './not-found.ts'
import type { QueryOf } from '../../wire/routes/route-types.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const Jobs = z.array(JobView)
const NAMED_MAX = 10

/** Lists jobs, newest first. Returns at most 10,000 unless filtered by request. */
export async function fetchJobs(
  client: Pick<Client, 'json'>,
  only: { readonly request?: string | undefined; readonly name?: string | undefined } = {},
): Promise<JobView[]> {
  const ask = (paging: QueryOf<'GET /api/jobs'> = {}): Promise<JobView[]> =>
    client.json(
      Jobs,
      pathOf('GET /api/jobs', { query: { request: only.request, name: only.name, ...paging } }),
    )
  const jobs = await ask()
  if (only.request === undefined) return jobs
  let page = jobs
  for (let last = page[LIST_ROWS_MAX - 1]; last !== undefined; last = page[LIST_ROWS_MAX - 1]) {
    // Page by request id, because the name may now refer to a newer request.
    page = await ask({ request: last.request, after: last.id })
    for (const job of page) jobs.push(job)
  }
  return jobs
}

/** Returns the jobs that match `text`, newest first. Throws MESH0601 if there are none. */
export async function resolveJobs(client: Client, text: string): Promise<[JobView, ...JobView[]]> {
  if (text.startsWith('j-') || text.startsWith('a-'))
    return [await client.call('GET /api/jobs/{id}', JobView, { id: text })]
  const slash = text.indexOf('/')
  const request = slash !== -1 ? text.slice(0, slash) : text.startsWith('r-') ? text : undefined
  const name = slash !== -1 ? text.slice(slash + 1) : request === undefined ? text : undefined
  const named = (await fetchJobs(client, { request, name })).filter(
    (job) => name === undefined || job.name === name,
  )
  const isName = request === undefined && named.length === 0
  const ofRequest = isName
    ? await ignoreNotFound(fetchJobs(client, { request: text }), 'MESH0602')
    : undefined
  const exact = ofRequest ?? named
  const [first, ...rest] =
    exact.length > 0 || name === undefined ? exact : await byShortName(client, request, name)
  if (first === undefined && (name === undefined || ofRequest !== undefined))
    throw new MeshError('MESH0601', `the build ${text} has no job on the mesh`, {
      hints: [`see its result: mesh dashboard ${text}`],
    })
  if (first === undefined)
    throw new MeshError('MESH0601', `there is no job ${JSON.stringify(text)}`, {
      hints: ['see them all: mesh jobs'],
    })
  return [first, ...rest]
}

/** Finds a compile job by object name in the newest matching request. Throws MESH0602 if the name is ambiguous. */
async function byShortName(
  client: Client,
  request: string | undefined,
  name: string,
): Promise<JobView[]> {
  const all = (await fetchJobs(client, { request, name: hashedNameGlob(name) })).filter(
    (job) => shortName(job.name) === name,
  )
  const newest = all.filter((job) => job.request === all[0]?.request)
  if (newest.length <= 1) return newest
  const ids = newest.map(({ id, state }) => `${id} (${state})`)
  throw new MeshError('MESH0602', `"${name}" may be any of ${formatTruncatedList(ids, NAMED_MAX)}`)
}

export const refersToRequest = (text: string, [job]: readonly [JobView, ...JobView[]]): boolean =>
  !/^[ja]-|\//.test(text) && job.name !== text && shortName(job.name) !== text

/** Resolves `text` to the newest job with that name, or to a request's only job. Throws MESH0602 if ambiguous. */
export async function resolveJob(client: Client, text: string): Promise<JobView> {
  const jobs = await resolveJobs(client, text)
  const [first, ...rest] = jobs
  if (refersToRequest(text, jobs) && rest.length > 0)
    throw new MeshError(
      'MESH0602',
      `the request ${text} has ${rest.length + 1} jobs: ${[first, ...rest]
        .slice(0, NAMED_MAX)
        .map(({ id, name }) => `${shortName(name)} (${id})`)
        .join(', ')}${rest.length >= NAMED_MAX ? ' …' : ''}`,
      {
        hints: [
          `name one: ${text}/${first.name}`,
          ...(jobs.some(({ state }) => state === 'failed')
            ? [`the logs of all that failed: mesh logs ${first.request} --failed`]
            : []),
        ],
      },
    )
  return first
}
