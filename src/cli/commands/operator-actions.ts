/** The operator actions: `drain`, `undrain`, `boost`, `hold`, `release`, `retry`, `cancel`. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import {
  DrainView,
  JobView,
  Priority,
  RequestView,
  UndrainResponse,
  type DrainRequest,
  type BoostRequest,
  type HoldRequest,
  type RetryRequest,
} from '../../wire/api/api.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { resolveOperatorTarget } from '../../client/api/operator-target.ts'
import {
  drainLines,
  drainListLines,
  operatorActionLine,
  undrainedLine,
  type OperatorActionName,
} from '../views/operator-views.ts'
import { parseTimeOption } from '../../client/options/moment.ts'
import { normalizeNodeSelector } from '../../client/options/node-selector.ts'
import { viewOptions } from '../views/query-views.ts'
import { handOverPins } from './lone-pins.ts'

const PRIORITY_BOOSTED = 100

export async function drain(context: Context, args: Arguments): Promise<number> {
  const [named] = args.operands
  const selector = named === undefined ? undefined : normalizeNodeSelector(named)
  const isList = args.flag('list')
  if (isList === (selector !== undefined))
    throw new MeshError(
      'MESH0002',
      isList ? 'mesh drain --list takes no selector' : 'mesh drain: NODE|SELECTOR is missing',
      { hints: ['mesh drain --help', 'what is drained now: mesh drain --list'] },
    )
  const nowWallMs = context.clock.wallMs()
  const deadlineWallMs = parseTimeOption(args, 'deadline', { nowWallMs, side: 'future' })
  using client = await openClient(context, args)
  if (selector === undefined) {
    const drains = await client.call('GET /api/drains', z.array(DrainView), { isShown: true })
    if (args.flag('json')) await printJson(context.stdout, drains)
    else await printLines(context.stdout, drainListLines(drains, viewOptions(context)))
    return 0
  }
  const order: DrainRequest = {
    selector,
    reason: args.text('reason') ?? '',
    deadlineMs: deadlineWallMs === undefined ? null : deadlineWallMs - nowWallMs,
  }
  const view = await client.call('POST /api/nodes/drain', DrainView, { body: order, isShown: true })
  if (args.flag('json')) await printJson(context.stdout, view)
  else await printLines(context.stdout, drainLines(view, viewOptions(context)))
  await printLines(context.stderr, await handOverPins(context, client, view))
  return 0
}

export async function undrain(context: Context, args: Arguments): Promise<number> {
  const selector = normalizeNodeSelector(args.operand(0))
  using client = await openClient(context, args)
  const undrained = await client.call('POST /api/nodes/undrain', UndrainResponse, {
    body: { selector },
    isShown: true,
  })
  if (args.flag('json')) await printJson(context.stdout, undrained)
  else await printLines(context.stdout, [undrainedLine(selector, undrained)])
  return 0
}

export function boost(context: Context, args: Arguments): Promise<number> {
  const [, text] = args.operands
  const priority =
    text === undefined
      ? PRIORITY_BOOSTED
      : Priority.safeParse(/^\d{1,3}$/.test(text) ? Number(text) : undefined).data
  if (priority === undefined)
    throw new MeshError('MESH0002', `mesh boost: ${text}: expected a number from 0 to 100`)
  return pull(context, args, 'boost', { priority })
}

export const hold = (context: Context, args: Arguments): Promise<number> =>
  pull(context, args, 'hold', { reason: args.text('reason') ?? '' })

export const release = (context: Context, args: Arguments): Promise<number> =>
  pull(context, args, 'release', {})

export const retry = (context: Context, args: Arguments): Promise<number> =>
  pull(context, args, 'retry', { rebind: args.flag('rebind') })

export const cancel = (context: Context, args: Arguments): Promise<number> =>
  pull(context, args, 'cancel', {})

async function pull(
  context: Context,
  args: Arguments,
  lever: OperatorActionName,
  body: Partial<BoostRequest & HoldRequest & RetryRequest>,
): Promise<number> {
  using client = await openClient(context, args)
  const { kind, id } = await resolveOperatorTarget(client, args.operand(0))
  // Fetch the previous state, because the response has only the new state.
  const before =
    lever !== 'release'
      ? undefined
      : kind === 'job'
        ? await client.call('GET /api/jobs/{id}', JobView, { id })
        : await client.call('GET /api/requests/{id}', RequestView, { id })
  const order = { id, body }
  const view =
    kind === 'job'
      ? await client.call(`POST /api/jobs/{id}/${lever}`, JobView, order)
      : await client.call(`POST /api/requests/{id}/${lever}`, RequestView, order)
  if (args.flag('json')) await printJson(context.stdout, view)
  else await printLines(context.stdout, [operatorActionLine(lever, view, before)])
  return 0
}
