/** Fetches the report that a build's client uploaded. */
import { isBuild } from '../../views/build.ts'
import type { RequestView } from '../../wire/api/api.ts'
import { BuildReport } from '../../wire/jobs/build-report.ts'
import type { Client } from './client.ts'
import { orNothing } from './or-nothing.ts'

/** Returns undefined if the request is not a build or has no report. */
export async function fetchReport(
  client: Client,
  request: RequestView,
): Promise<BuildReport | undefined> {
  if (!isBuild(request)) return undefined
  return await orNothing(client.json(BuildReport, `/api/requests/${request.id}/report`))
}
