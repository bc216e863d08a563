/** `mesh slots`: shows or overrides the number of CPUs that a node offers or a job uses. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { JobView, NodeView } from '../../wire/api/api.ts'
import {
  CPU_OVERRIDE_MAX,
  CpuOverridesView,
  type NodeCpuOverrideRequest,
} from '../../wire/machines/cpu-overrides.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import { checkNameExists } from '../../client/api/not-found.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { parseTimeOption } from '../../client/options/moment.ts'
import { normalizeNodeSelector } from '../../client/options/node-selector.ts'
import { ignoreNotFound } from '../../client/api/not-found.ts'
import { refersToRequest, resolveJobs } from '../../client/api/resolve-job.ts'
import { viewOptions } from '../views/query-views.ts'
import {
  jobCpuOverrideLine,
  nodeCpuOverrideLines,
  cpuOverrideLines,
} from '../views/cpu-override-views.ts'

type Target =
  | { readonly kind: 'nodes'; readonly selector: string }
  | { readonly kind: 'job'; readonly id: string }

export async function slots(context: Context, args: Arguments): Promise<number> {
  const [target, text] = args.operands
  const nowWallMs = context.clock.wallMs()
  const untilWallMs = parseTimeOption(args, 'until', { nowWallMs, side: 'future' })
  if (untilWallMs === nowWallMs) throw new MeshError('MESH0002', 'mesh slots: --until is now')
  const forMs = untilWallMs === undefined ? undefined : untilWallMs - nowWallMs
  const reason = args.text('reason')
  const cpus = text === undefined ? undefined : cpusOf(text)
  if (typeof cpus !== 'number' && (forMs !== undefined || reason !== undefined))
    throw new MeshError('MESH0002', 'mesh slots: --until and --reason go with a number', {
      hints: ['mesh slots NODE N --until 18:00'],
    })
  using client = await openClient(context, args)
  if (target === undefined || cpus === undefined) return show(context, args, client, target)
  const meant = await targetOf(client, target)
  if (meant.kind === 'job') {
    if (forMs !== undefined || reason !== undefined)
      throw new MeshError(
        'MESH0002',
        `mesh slots: ${target} is a job: --until and --reason are for nodes`,
      )
    if (cpus === 0)
      throw new MeshError('MESH0002', 'mesh slots: a job has at least one CPU', {
        hints: [`to have it wait: mesh hold ${target}`, `to end it: mesh cancel ${target}`],
      })
    const job = await client.call('POST /api/jobs/{id}/slots', JobView, {
      id: meant.id,
      body: { cpus },
    })
    if (args.flag('json')) await printJson(context.stdout, job)
    else await printLines(context.stdout, [jobCpuOverrideLine(job)])
    return 0
  }
  const { selector } = meant
  const order: NodeCpuOverrideRequest = {
    selector,
    cpus,
    forMs: forMs ?? null,
    reason: reason ?? '',
  }
  const view = await client.call('POST /api/nodes/slots', CpuOverridesView, {
    body: order,
    isShown: true,
  })
  if (args.flag('json')) await printJson(context.stdout, view)
  else await printLines(context.stdout, nodeCpuOverrideLines(selector, view, viewOptions(context)))
  return 0
}

/** Prints the current overrides, optionally only those for `target`. */
async function show(
  context: Context,
  args: Arguments,
  client: Client,
  target: string | undefined,
): Promise<number> {
  const all = await client.call('GET /api/slots', CpuOverridesView, { isShown: true })
  const view: CpuOverridesView =
    target === undefined
      ? all
      : {
          nodes: all.nodes.filter(
            ({ selector, nodes }) =>
              selector === target || nodes.some(({ name }) => name === target),
          ),
          jobs: all.jobs.filter(
            ({ job, request, name }) =>
              job.startsWith(target) || `${request}/${name}` === target || name === target,
          ),
        }
  if (target !== undefined && view.nodes.length + view.jobs.length === 0)
    await checkNameExists(targetOf(client, target))
  if (args.flag('json')) await printJson(context.stdout, view)
  else await printLines(context.stdout, cpuOverrideLines(view, viewOptions(context)))
  return 0
}

/** Parses a CPU count; `auto` yields null. Throws MESH0002. */
function cpusOf(text: string): number | null {
  if (text === 'auto') return null
  const cpus = /^\d{1,4}$/.test(text) ? Number(text) : Number.NaN
  if (cpus <= CPU_OVERRIDE_MAX) return cpus
  throw new MeshError(
    'MESH0002',
    `mesh slots: "${text}": expected a number of CPUs from 0 to ${CPU_OVERRIDE_MAX}, or auto`,
    { hints: ['mesh slots --help'] },
  )
}

/** Resolves a node selector or a job reference. Throws MESH0601, or MESH0602 if a name matches both a node and a job. */
async function targetOf(client: Client, text: string): Promise<Target> {
  if (text.startsWith('j-') || text.startsWith('r-') || text.includes('/'))
    return { kind: 'job', id: jobIdOf(text, await resolveJobs(client, text)) }
  if (/[*=,]/.test(text) || text.startsWith('12D3KooW'))
    return { kind: 'nodes', selector: normalizeNodeSelector(text) }
  const isNode = (await client.call('GET /api/nodes', z.array(NodeView))).some(
    ({ name }) => name === text,
  )
  // A node's CPU count can be set even while the root is offline.
  const jobs = await ignoreNotFound(
    resolveJobs(client, text),
    ...(isNode ? (['MESH0120'] as const) : []),
  )
  if (!isNode && jobs !== undefined && refersToRequest(text, jobs))
    return { kind: 'job', id: jobIdOf(text, jobs) }
  const job = jobs?.find(({ state }) => state === 'running' || state === 'waiting')
  if (isNode && job !== undefined)
    throw new MeshError('MESH0602', `"${text}" may be the node, or the job ${job.id}`, {
      hints: [`the node: mesh slots name=${text} N`, `the job: mesh slots ${job.id} N`],
    })
  if (isNode) return { kind: 'nodes', selector: text }
  const [first] = jobs ?? []
  const meant = job ?? first
  if (meant !== undefined) return { kind: 'job', id: meant.id }
  throw new MeshError('MESH0601', `there is neither a node nor a job "${text}"`, {
    hints: [
      'nodes: mesh nodes',
      'jobs: mesh jobs',
      `a node that is yet to come: mesh slots name=${text} N`,
    ],
  })
}

function jobIdOf(text: string, jobs: readonly [JobView, ...JobView[]]): string {
  const ahead = jobs.filter(({ state }) => state !== 'done' && state !== 'failed')
  const [first] = ahead.length > 0 ? ahead : jobs
  if (ahead.length > 1 && refersToRequest(text, jobs))
    throw new MeshError(
      'MESH0602',
      `the request ${text} has ${ahead.length} jobs that wait or run: ${ahead
        .slice(0, 10)
        .map(({ id, name }) => `${name} (${id})`)
        .join(', ')}`,
    )
  return (first ?? jobs[0]).id
}
