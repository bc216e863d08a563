/** `mesh autoscale`: shows and configures automatic power management of machines. */
import { EXIT, MeshError } from '../../base/errors.ts'
import { formatTimeLimit, parseDuration, plural } from '../../base/units.ts'
import { formatTimeWindow, parseTimeWindow } from '../../base/week-hours.ts'
import { MACHINES_MAX, AutoscaleRequest, AutoscaleView } from '../../wire/machines/machines.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { printList } from '../views/print-list.ts'

export async function autoscale(context: Context, args: Arguments): Promise<number> {
  const [verb, ...machines] = args.operands
  if (verb !== undefined && verb !== 'on' && verb !== 'off')
    throw new MeshError('MESH0002', `mesh autoscale ${verb}: expected on or off, and machines`, {
      hints: ['mesh autoscale --help'],
    })
  const idleMs = args.parsed('idle', timeFor('idleMs'), 'a duration from 1m to 7d')
  const waitMs = args.parsed('wait', timeFor('waitMs'), 'a duration of up to 7d')
  const awake = args.parsed('awake', countOf, `a number of up to ${MACHINES_MAX} machines`)
  const hours = args.parsed('hours', hoursOf, 'hours such as "mon-fri 8:00-18:00", or none')
  if (typeof hours === 'string' && (idleMs ?? waitMs ?? awake) === undefined)
    throw new MeshError('MESH0002', `--hours ${hours}: no setting is given for these hours`, {
      hints: [`mesh autoscale --hours '${hours}' --awake 2`],
    })
  const order: AutoscaleRequest = {
    ...(verb === undefined ? {} : { isOn: verb === 'on' }),
    ...(machines.length === 0 ? {} : { machines }),
    ...(idleMs === undefined ? {} : { idleMs }),
    ...(waitMs === undefined ? {} : { waitMs }),
    ...(awake === undefined ? {} : { awake }),
    ...(hours === undefined ? {} : { hours }),
  }
  using client = await openClient(context, args)
  const view =
    Object.keys(order).length === 0
      ? await client.call('GET /api/autoscale', AutoscaleView)
      : await client.call('POST /api/autoscale', AutoscaleView, { body: order })
  if (args.flag('json')) {
    await printJson(context.stdout, view)
    return EXIT.ok
  }
  await printList(context, args, view.machines, {
    empty: 'there is no machine yet: mesh machine add NAME --power HOW',
    columns: [
      { header: 'MACHINE', cell: (one) => one.name },
      { header: 'STATE', cell: (one) => one.state },
      { header: 'BY ITSELF', cell: switchedOf },
      { header: 'SHOULD', cell: (one) => (one.action === null ? 'stay' : `be ${one.action}`) },
      { header: 'WHY', cell: (one) => one.why },
    ],
  })
  if (view.machines.length > 0) await printLines(context.stdout, ['', ...rulesOf(view)])
  return EXIT.ok
}

function hoursOf(written: string): string | null | undefined {
  if (written === 'none') return null
  const hours = parseTimeWindow(written)
  return hours && formatTimeWindow(hours)
}

/** Returns a duration parser that yields undefined for values the root would reject. */
const timeFor =
  (field: 'idleMs' | 'waitMs') =>
  (text: string): number | undefined =>
    AutoscaleRequest.shape[field].safeParse(parseDuration(text)).data

const countOf = (text: string): number | undefined =>
  /^\d{1,6}$/.test(text) ? AutoscaleRequest.shape.awake.safeParse(Number(text)).data : undefined

function switchedOf({ wake, sleep }: AutoscaleView['machines'][number]): string {
  if (wake && sleep) return 'on and off'
  return wake ? 'on' : sleep ? 'off' : 'no'
}

/** Formats the default rule, followed by the rules for specific hours. */
function rulesOf({ hours, holds, ...always }: AutoscaleView): string[] {
  return [
    wordsOf({ ...always, awake: always.awake || undefined }).join(', '),
    ...hours.map((one) => {
      const now = one.hours === holds ? ' (now)' : ''
      return `${one.hours}${now}: ${wordsOf(one).join(', ')}`
    }),
  ]
}

function wordsOf({ idleMs, waitMs, awake }: Partial<AutoscaleView['hours'][number]>): string[] {
  return [
    ...(idleMs === undefined ? [] : [`off after ${formatTimeLimit(idleMs)} without work`]),
    ...(waitMs === undefined
      ? []
      : [`on when jobs would wait ${formatTimeLimit(waitMs)} longer without it`]),
    ...(awake === undefined ? [] : [awakeOf(awake)]),
  ]
}

const awakeOf = (count: number): string =>
  count === 0 ? 'no machine has to be on' : `${plural(count, 'machine')} of each system on`
