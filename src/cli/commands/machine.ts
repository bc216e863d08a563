/** `mesh machine`: manages the machines that the mesh can power on and off. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { imageNameOf } from '../../wire/images/image-reference.ts'
import { formatDuration, formatTruncatedList } from '../../base/units.ts'
import {
  macOf,
  MachineView,
  PowerView,
  type PutMachineRequest,
} from '../../wire/machines/machines.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { printList } from '../views/print-list.ts'
import { formatAge, viewOptions } from '../views/query-views.ts'
import { followPowerCommands } from './power.ts'

export async function machine(context: Context, args: Arguments): Promise<number> {
  const [verb = '', name] = args.operands
  if (verb === 'ls' && name === undefined) return list(context, args)
  if (!['add', 'show', 'rm', 'clear', 'provision', 'boot'].includes(verb) || name === undefined)
    throw new MeshError(
      'MESH0002',
      `mesh machine ${args.operands.join(' ')}: expected add, show, provision, boot, rm or clear with a NAME, or ls`,
      { hints: ['mesh machine --help'] },
    )
  const order = verb === 'add' ? orderOf(args) : undefined
  using client = await openClient(context, args)
  if (verb === 'provision' || verb === 'boot')
    return await followPowerCommands(context, args, client, await started(verb, args, client, name))
  if (verb === 'show')
    return show(
      context,
      args,
      await client.call('GET /api/machines/{id}', MachineView, { id: name }),
    )
  const view =
    order === undefined
      ? await client.call(
          `POST /api/machines/{id}/${verb === 'rm' ? 'remove' : 'clear'}`,
          MachineView,
          { id: name },
        )
      : await client.call('POST /api/machines/{id}', MachineView, { id: name, body: order })
  if (args.flag('json')) await printJson(context.stdout, view)
  else await printLines(context.stdout, [saidOf(verb, view)])
  return 0
}

/** Sends a provision or boot command. Throws MESH0002 if its required option is missing. */
function started(
  verb: 'provision' | 'boot',
  args: Arguments,
  client: Client,
  id: string,
): Promise<PowerView[]> {
  const [option, hints] =
    verb === 'boot'
      ? (['once', ['the entries of a machine: mesh machine boot NAME --once ?']] as const)
      : (['image', ['images: mesh image ls', 'how to make one: docs/power.md']] as const)
  const value = args.text(option)
  if (value === undefined)
    throw new MeshError('MESH0002', `mesh machine ${verb}: --${option} is missing`, { hints })
  const commands = z.array(PowerView)
  if (verb === 'boot')
    return client.call('POST /api/machines/{id}/boot', commands, { id, body: { entry: value } })
  const image = value === 'none' ? null : imageNameOf(value)
  return client.call('POST /api/machines/{id}/provision', commands, { id, body: { image } })
}

function saidOf(verb: string, { name, via, power }: MachineView): string {
  if (verb === 'rm') return `${name} is no longer power-managed`
  // The script and Wake-on-LAN drivers cannot report the power state.
  const next = `mesh power ${/^(?:script|wol):/.test(power) ? 'on' : 'status'} ${name}`
  return verb === 'clear'
    ? `${name} may be switched again: ${next}`
    : `${via} switches ${name}: ${next}`
}

/** Builds the request for `mesh machine add`. Throws MESH0002 for invalid options. */
function orderOf(args: Arguments): PutMachineRequest {
  const power = args.text('power')
  if (power === undefined)
    throw new MeshError('MESH0002', 'mesh machine add: --power HOW is missing', {
      hints: ['mesh machine --help'],
    })
  const macs = args.all('mac').map((text) => {
    const mac = macOf(text)
    if (mac !== undefined) return mac
    throw new MeshError('MESH0002', `mesh machine: --mac ${text}: expected six bytes in hex`)
  })
  const words = (['via', 'user', 'secret', 'outlet', 'console'] as const).flatMap((option) => {
    const value = args.text(option)
    return value === undefined ? [] : [[option, value]]
  })
  const watts = args.parsed('watts', wattsOf, 'a number of watts')
  return {
    power,
    macs,
    wake: false,
    sleep: false,
    ...(watts === undefined ? {} : { watts }),
    ...Object.fromEntries(words),
  }
}

const wattsOf = (text: string): number | undefined => {
  const [, digits] = /^(\d{1,5})\s*w?$/i.exec(text) ?? []
  return digits === undefined || Number(digits) === 0 ? undefined : Number(digits)
}

async function show(context: Context, args: Arguments, view: MachineView): Promise<number> {
  if (args.flag('json')) await printJson(context.stdout, view)
  else {
    const { name, state, power, outlet, via, node, macs, wake, sleep, watts, wakeMs, image } = view
    const note = noteOf(view)
    const rows: [string, string | undefined][] = [
      ['state', note === '' ? state : `${state}: ${note}`],
      ['node', node ?? 'none was seen on it yet'],
      ['power', outlet === undefined ? power : `${power}, outlet ${outlet}`],
      ['system', image === null ? undefined : `the image ${image}, over the network`],
      ['switched by', via],
      [
        'by itself',
        wake || sleep
          ? formatTruncatedList([...(wake ? ['on'] : []), ...(sleep ? ['off'] : [])])
          : 'no: mesh autoscale',
      ],
      ['starts in', wakeMs === null ? undefined : `about ${formatDuration(wakeMs)}`],
      ['draws', watts === undefined ? undefined : `${watts} W`],
      ['console', view.console],
      ['cards', macs.length === 0 ? undefined : macs.join(', ')],
    ]
    const lines = rows.flatMap(([key, value]) =>
      value === undefined ? [] : [`  ${key.padEnd(12)} ${value}`],
    )
    await printLines(context.stdout, [name, ...lines])
  }
  return 0
}

async function list(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const machines = await client.call('GET /api/machines', z.array(MachineView))
  const options = viewOptions(context)
  return printList(context, args, machines, {
    empty: 'there is no machine yet: mesh machine add NAME --power HOW',
    columns: [
      { header: 'MACHINE', cell: (one) => one.name },
      { header: 'STATE', cell: (one) => one.state },
      { header: 'NODE', cell: (one) => one.node ?? '' },
      { header: 'POWER', cell: (one) => one.power },
      { header: 'VIA', cell: (one) => one.via },
      { header: 'AGE', cell: (one) => formatAge(one.at, options), spare: 1 },
      { header: 'NOTE', cell: noteOf },
    ],
  })
}

/** Returns a machine's note. For a broken machine, adds the command that clears the state. */
const noteOf = ({ name, state, note }: MachineView): string =>
  state === 'broken' ? `${note}; once it is repaired: mesh machine clear ${name}` : note
