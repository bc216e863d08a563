/** `mesh power`: powers machines on and off, and waits for the result. */
import * as z from 'zod'
import { sleep } from '../../base/clock.ts'
import { EXIT, MeshError } from '../../base/errors.ts'
import { PowerAction, PowerView } from '../../wire/machines/machines.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { printList } from '../views/print-list.ts'
import { formatAge, viewOptions } from '../views/query-views.ts'

/** The actions of `mesh power`. `provision` and `boot` belong to `mesh machine`. */
const Switching = PowerAction.exclude(['provision', 'boot'])
const LOOK_MS = 500
const SHOWN_MAX = 50

export async function power(context: Context, args: Arguments): Promise<number> {
  const [verb = '', ...machines] = args.operands
  if (verb === 'ls' && machines.length === 0) return list(context, args)
  const { data: action } = Switching.safeParse(verb)
  if (action === undefined || machines.length === 0)
    throw new MeshError(
      'MESH0002',
      `mesh power ${args.operands.join(' ')}: expected ${Switching.options.join('|')} MACHINE..., or ls`,
      { hints: ['mesh power --help', 'machines: mesh machine ls'] },
    )
  using client = await openClient(context, args)
  const order = { machines, action, force: args.flag('force') }
  const given = await client.call('POST /api/power', z.array(PowerView), { body: order })
  return await followPowerCommands(context, args, client, given)
}

/** Waits for power commands to finish, unless `--detach` is given, and prints their outcomes. */
export async function followPowerCommands(
  context: Context,
  args: Arguments,
  client: Client,
  given: readonly PowerView[],
): Promise<number> {
  const ended = args.flag('detach') ? given : await untilEnded(context, client, given)
  if (args.flag('json')) await printJson(context.stdout, ended)
  else await printLines(context.stdout, ended.map(lineOf))
  return ended.every(({ state }) => state !== 'failed' && state !== 'dropped')
    ? 0
    : EXIT.buildFailed
}

/** Polls until the commands finish, printing progress notes to stderr. */
async function untilEnded(
  { clock, stderr }: Context,
  client: Client,
  given: readonly PowerView[],
): Promise<PowerView[]> {
  const ids = new Set(given.map(({ id }) => id))
  const told = new Map<string, string>()
  for (;;) {
    const all = await client.call('GET /api/power', z.array(PowerView))
    const ours = all.filter(({ id }) => ids.has(id)).toReversed()
    // A power command disappears if its machine is removed.
    const gone = given.find(({ id }) => !ours.some((one) => one.id === id))
    if (gone !== undefined)
      throw new MeshError(
        'MESH0601',
        `${gone.machine}: ${gone.action} is not known any more: was the machine removed?`,
        { hints: ['mesh machine ls'] },
      )
    if (ours.every(({ endedAt }) => endedAt !== null)) return ours
    for (const { id, machine, endedAt, note } of ours) {
      if (endedAt !== null || note === '' || told.get(id) === note) continue
      told.set(id, note)
      await printLines(stderr, [`${machine}: ${note}`])
    }
    await sleep(clock, LOOK_MS)
  }
}

function lineOf({ machine, action, state, note }: PowerView): string {
  const said = note === '' ? '' : `: ${note}`
  if (state !== 'done') return `${machine}: ${action} ${state}${said}`
  return action === 'status' ? `${machine} is ${note}` : `${machine}: ${action}${said}`
}

async function list(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const commands = await client.call('GET /api/power', z.array(PowerView))
  const options = viewOptions(context)
  const shown = args.flag('json') ? commands : commands.slice(0, SHOWN_MAX)
  return printList(context, args, shown, {
    empty: 'no machine was switched yet: mesh power --help',
    columns: [
      { header: 'MACHINE', cell: (one) => one.machine },
      { header: 'ACTION', cell: (one) => one.action },
      { header: 'STATE', cell: (one) => one.state },
      { header: 'BY', cell: (one) => one.by },
      { header: 'AGE', cell: (one) => formatAge(one.at, options) },
      { header: 'NOTE', cell: (one) => one.note },
    ],
  })
}
