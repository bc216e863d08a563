/** `mesh why --missed`: the reasons for the cache misses of a build, or of one of its jobs. */
import { formatTruncatedList, plural } from '../../base/units.ts'
import type { Client } from '../../client/api/client.ts'
import { fetchBuildReport } from '../../client/api/fetch-report.ts'
import { ignoreNotFound } from '../../client/api/not-found.ts'
import { resolveJobs } from '../../client/api/resolve-job.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines } from '../../client/invocation/context.ts'
import { stripControlSequences } from '../../client/text/style.ts'
import { shortName } from '../../views/short-name.ts'
import { RequestView } from '../../wire/api/api.ts'
import { ActionMisses } from '../../wire/api/misses.ts'

const FILES_SHOWN_MAX = 5

export async function whyMissed(client: Client, args: Arguments): Promise<number> {
  const { stdout } = client.context
  const operand = args.operand(0)
  const build = await ignoreNotFound(
    client.call('GET /api/requests/{id}', RequestView, { id: operand }),
  )
  const [job] = build === undefined ? await resolveJobs(client, operand) : []
  const request = build?.id ?? job?.request
  const { actions, hasMore } = await client.call('GET /api/requests/{id}/misses', ActionMisses, {
    id: request ?? operand,
    query: { derivation: job?.name },
  })
  const compiles = (build && (await fetchBuildReport(client, build))?.misses) ?? []
  if (args.flag('json')) {
    await printJson(stdout, { v: 1, request, actions, hasMore, compiles })
    return 0
  }
  const lines = [
    ...actions.flatMap(({ job: id, name, earlier, reasons }) => [
      `${shortName(name)} (${id})${earlier ? `, compared with ${earlier.request} by ${earlier.user}` : ''}`,
      ...reasons.map((reason) => `  ${reason}`),
    ]),
    ...(hasMore
      ? [`these are the first ${actions.length}; for another: mesh why --missed JOB`]
      : []),
    ...compiles.flatMap(({ reason, count, files }) => [
      `${plural(count, 'compile')}: ${formatTruncatedList(files, FILES_SHOWN_MAX)}`,
      `  ${reason}`,
    ]),
  ]
  const nothing =
    job === undefined
      ? `${request} has no Bazel action or compile that missed the cache; other jobs are not explained`
      : `${job.id} is no Bazel action that missed the cache; for its build: mesh why --missed ${request}`
  await printLines(
    stdout,
    (lines.length > 0 ? lines : [nothing]).map((line) => stripControlSequences(line)),
  )
  return 0
}
