/** How soon a job starts. */
import { z } from 'zod'
import { lastJson, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { JobView, RequestView } from '../../src/wire/api/api.ts'

/** Milliseconds from the submission of a request to the start of its first job. */
export async function startDelayMs(
  cluster: Cluster,
  daemon: Daemon,
  request: string,
): Promise<number> {
  const requests = await cluster.mesh(daemon, ['jobs', '--requests', request, '--json'])
  const jobs = await cluster.mesh(daemon, ['jobs', request, '--json'])
  const [submitted] = z.array(RequestView).parse(lastJson(requests))
  const [job] = z.array(JobView).parse(lastJson(jobs))
  const startedAt = job?.attempts[0]?.startedAt
  if (submitted === undefined || startedAt === undefined)
    throw new Error(`${request} has no attempt`)
  return Date.parse(startedAt) - Date.parse(submitted.submittedAt)
}
