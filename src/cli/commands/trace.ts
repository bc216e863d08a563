/** `mesh trace`: exports a request's timeline for trace viewers. */
import { formatDuration, plural } from '../../base/units.ts'
import { RequestView } from '../../wire/api/api.ts'
import { GraphJson } from '../../wire/jobs/derivation.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { fetchJobs } from '../../client/api/resolve-job.ts'
import { dependencyMapOf } from '../../views/dependencies.ts'
import { traceEvents } from '../views/trace-events.ts'
import { writeFileOrStdout } from '../../client/outputs/write-result.ts'

const VIEWER = 'https://ui.perfetto.dev'

export async function trace(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const request = await client.call('GET /api/requests/{id}', RequestView, { id: args.operand(0) })
  const [jobs, graph] = await Promise.all([
    fetchJobs(client, { request: request.id }),
    client.call('GET /api/requests/{id}/graph', GraphJson, { id: request.id }),
  ])
  const events = traceEvents({
    fromMs: Date.parse(request.submittedAt),
    nowMs: request.endedAt === null ? context.clock.wallMs() : Date.parse(request.endedAt),
    jobs,
    needs: dependencyMapOf(graph),
  })
  const text = `${JSON.stringify({ displayTimeUnit: 'ms', traceEvents: events })}\n`
  const file = await writeFileOrStdout(
    context,
    args.text('out') ?? `${request.id}.trace.json`,
    text,
  )
  if (file === undefined) return 0
  const ran = jobs.filter(({ attempts }) => attempts.length > 0).length
  const nodes = new Set(jobs.flatMap(({ attempts }) => attempts.map(({ node }) => node))).size
  if (args.flag('json'))
    await printJson(context.stdout, {
      v: 1,
      request: request.id,
      file: file.path,
      jobs: ran,
      nodes,
    })
  else
    await printLines(context.stdout, [
      `${file.name}: ${plural(ran, 'job')} on ${plural(nodes, 'node')} in ${formatDuration(request.wallMs)}; open it at ${VIEWER}`,
    ])
  return 0
}
