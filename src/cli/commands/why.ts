/** `mesh why`: the daemon's explanation of one waiting job, or the origin of a store path. */
import { MeshError } from '../../base/errors.ts'
import { JobWaitExplanation, type JobView } from '../../wire/api/api.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { refersToRequest, resolveJobs } from '../../client/api/resolve-job.ts'
import { closestWords } from '../../base/spelling-suggestions.ts'
import { plural } from '../../base/units.ts'
import { fetchCancelReason } from '../views/cancel-reason.ts'
import { nixBaseNameOf } from '../../nix/encoding/store-path.ts'
import { PathOriginView } from '../../wire/jobs/nix-object-messages.ts'
import { originLines } from '../views/path-views.ts'
import { findStorePath } from './store-path-operand.ts'
import { whyMissed } from './why-missed.ts'
import { whyLines } from '../views/why-view.ts'

const OTHERS_SHOWN_MAX = 5

export async function why(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  if (args.flag('missed')) return await whyMissed(client, args)
  const path = findStorePath(context.cwd, args.operand(0))
  if (path !== undefined) {
    const id = nixBaseNameOf(path)
    const origin = await client.call('GET /api/store-paths/{id}', PathOriginView, {
      id,
      isShown: true,
    })
    if (args.flag('json')) await printJson(context.stdout, origin)
    else await printLines(context.stdout, originLines(origin))
    return 0
  }
  if (/^\.{0,2}\//.test(args.operand(0)))
    throw new MeshError(
      'MESH0601',
      `${JSON.stringify(args.operand(0))} leads to no store path of Nix or Guix`,
      { hints: ['for other outputs, name the job or the request: mesh jobs'] },
    )
  const jobs = await resolveJobs(client, args.operand(0))
  const waiting = jobs
    .filter(({ state }) => state === 'waiting')
    .toSorted((a, b) => rank(a) - rank(b))
  const isOfMany = refersToRequest(args.operand(0), jobs)
  const culprit = isOfMany ? jobs.find(({ state }) => state === 'failed') : undefined
  const [job = culprit ?? jobs[0], ...others] = isOfMany ? waiting : []
  const node = args.operands[1]
  const explain = (query: { readonly node?: string | undefined }): Promise<JobWaitExplanation> =>
    client.call('GET /api/jobs/{id}/why', JobWaitExplanation, { id: job.id, query })
  const shown = await explain({ node })
  if (node !== undefined && shown.nodes.length === 0) throw unknownNode(node, await explain({}))
  if (args.flag('json')) {
    await printJson(context.stdout, shown)
    return 0
  }
  await printLines(
    context.stdout,
    whyLines(shown, {
      style: context.stdout.style,
      width: context.stdout.columns(),
      onlyNode: node,
    }),
  )
  if (shown.state === 'cancelled')
    await printLines(context.stdout, [`  ${await fetchCancelReason(client, shown)}`])
  if (others.length > 0)
    await printLines(context.stderr, [
      `${plural(others.length, 'more job')} of this request wait${others.length === 1 ? 's' : ''}: ${others
        .slice(0, OTHERS_SHOWN_MAX)
        .map(({ id, name }) => `${name} (${id})`)
        .join(', ')}${others.length > OTHERS_SHOWN_MAX ? ', …' : ''}`,
    ])
  return 0
}

/** Ranks waiting jobs. Jobs that wait for inputs come last, since the real cause is in another job. */
const rank = ({ why: reason }: JobView): number =>
  reason?.class === 'unsatisfiable' ? 0 : reason?.class === 'inputs' ? 2 : 1

function unknownNode(name: string, { nodes }: JobWaitExplanation): MeshError {
  const names = closestWords(
    name,
    nodes.map(({ node }) => node),
    2,
  )
  return new MeshError(
    'MESH0601',
    `there is no node ${JSON.stringify(name)} among those that were asked`,
    {
      hints: names.length === 0 ? ['list them: mesh nodes'] : [`the nearest: ${names.join(', ')}`],
    },
  )
}
