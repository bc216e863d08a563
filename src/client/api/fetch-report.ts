/** Fetches the report that a build's client uploaded. */
import { isBuild } from '../../views/build.ts'
import type { RequestView } from '../../wire/api/api.ts'
import { BuildReport } from '../../wire/jobs/build-report.ts'
import type { Client } from './client.ts'
import { ignoreNotFound } from './not-found.ts'

/** Fetches the report of a make, ninja or Bazel run. Returns undefined if the request has none. */
export async function fetchBuildReport(
  client: Client,
  request: RequestView,
): Promise<BuildReport | undefined> {
  if (!isBuild(request)) return undefined
  return await ignoreNotFound(
    client.call('GET /api/requests/{id}/report', BuildReport, { id: request.id }),
  )
}
