/** Explains why a job was cancelled: by a user, or because another job of its request failed. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { RequestView, type JobWaitExplanation } from '../../wire/api/api.ts'
import { AuditEntry, AUDIT_ENTRIES_MAX } from '../../wire/trust/audit-entries.ts'
import type { Client } from '../../client/api/client.ts'
import { dateTime } from '../../client/options/moment.ts'
import { printableLine } from '../../client/text/style.ts'

export async function fetchCancelReason(
  client: Client,
  { job, request: id }: Pick<JobWaitExplanation, 'job' | 'request'>,
): Promise<string> {
  const request = await client.call('GET /api/requests/{id}', RequestView, { id })
  return cancelReason(job, request, await deedsSince(client, Date.parse(request.submittedAt)))
}

/** Returns why the job was cancelled, from the audit entries (`deeds`) that the user may read. */
export function cancelReason(
  job: string,
  {
    id,
    failures,
    endedAt,
    state,
    cancelled,
  }: Pick<RequestView, 'id' | 'failures' | 'endedAt' | 'cancelled'> &
    Partial<Pick<RequestView, 'state'>>,
  deeds: readonly AuditEntry[],
): string {
  const deed = deeds.find(
    ({ did, to, denied }) => did === 'cancel' && (to === id || to === job) && !denied,
  )
  const when = deed?.at ?? endedAt
  const time = when === null ? '' : ` at ${dateTime(Date.parse(when), { hasSeconds: true })}`
  const [failure] = failures
  // Only a request with --keep-going lists its cancelled jobs.
  if (deed === undefined && failure !== undefined && cancelled !== undefined)
    return `a job that it needs has failed: mesh jobs ${id} --state failed`
  if (deed === undefined && failure !== undefined)
    return `${failure.name} failed, which cancels the other jobs of ${id}: mesh logs ${failure.job}; with mesh submit --keep-going they are built`
  if (deed === undefined && state === 'done')
    return `${id} ended${time} without a result of this job`
  const who = deed === undefined ? '' : ` by ${printableLine(deed.by)}`
  return `${deed?.to ?? id} was cancelled${who}${time}; submitted again, it takes what was built from the cache`
}

async function deedsSince(client: Client, sinceWallMs: number): Promise<readonly AuditEntry[]> {
  try {
    const query = { sinceWallMs, limit: AUDIT_ENTRIES_MAX }
    return await client.call('GET /api/deeds', z.array(AuditEntry), { query })
  } catch (error) {
    if (error instanceof MeshError) return []
    throw error
  }
}
