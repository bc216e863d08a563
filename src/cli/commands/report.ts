/** `mesh report`: a finished request as one page, to attach to a ticket. */
import * as z from 'zod'
import { formatSize } from '../../base/units.ts'
import { readDashboard } from '../../install/dashboard-files.ts'
import { needsOf } from '../../views/needs.ts'
import { reportPage, stillAt } from '../../views/report.ts'
import { EARLIER_PATH, earlierGraph, whyBuilt } from '../../views/why-built.ts'
import { RequestView } from '../../wire/api.ts'
import { GraphJson } from '../../wire/derivation.ts'
import { openClient } from '../client/client.ts'
import type { Arguments } from '../invocation/command.ts'
import { printJson, printLines, type Context } from '../invocation/context.ts'
import { orNothing } from '../client/or-nothing.ts'
import { fetchJobs } from '../client/resolve-job.ts'
import { writeResult } from '../outputs/write-result.ts'

export async function report(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const path = `/api/requests/${encodeURIComponent(args.operand(0))}`
  const request = await client.json(RequestView, path)
  const graphOf = (id: string): Promise<z.infer<typeof GraphJson>> =>
    client.json(GraphJson, `/api/requests/${id}/graph`)
  const [jobs, graph, listed, files] = await Promise.all([
    fetchJobs(client, { request: request.id }),
    graphOf(request.id),
    client.json(z.array(RequestView), EARLIER_PATH),
    readDashboard(),
  ])
  const earlier = await earlierGraph(request, listed, (id) => orNothing(graphOf(id), 'MESH0603'))
  const told = {
    // The page leaves out what the request made: that is in the mesh.
    request: { ...request, outputs: {} },
    jobs,
    needs: [...needsOf(graph)],
    reasons: [...whyBuilt({ jobs, graph, earlier })],
  }
  const page = reportPage(stillAt(told, new Date(context.clock.wallMs()).toISOString()), {
    script: files.script.toString(),
    style: files.style.toString(),
  })
  const file = await writeResult(context, args.text('out') ?? `${request.id}.html`, page)
  if (file === undefined) return 0
  if (args.flag('json'))
    await printJson(context.stdout, { v: 1, request: request.id, file: file.path })
  else
    await printLines(context.stdout, [
      `${file.name}: ${formatSize(Buffer.byteLength(page))}; any browser opens it`,
    ])
  return 0
}
