/** `mesh root`: the roots of a mesh, and which of them leads. */
import { sleep } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import { RootsView } from '../../wire/trust/roots.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { table } from '../../client/text/table.ts'
import { viewOptions } from '../views/query-views.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const MOVE_MS_MAX = 30_000
const LOOK_MS = 100
/** Delay before retrying a leadership transfer. Longer than a former leader may still report itself as leader. */
const REPEAT_MS = 1_000
/** Errors expected during a leader change: a lost or stopping node, an ended term, slow etcd, or a closed link. */
const CHANGING = ['MESH0101', 'MESH0108', 'MESH0116', 'MESH0117', 'MESH0120', 'MESH0505'] as const

export async function root(context: Context, args: Arguments): Promise<number> {
  const [verb, name] = args.operands
  const isKnown =
    name === undefined
      ? verb === 'ls' || verb === 'confirm-restore'
      : verb === 'move' || verb === 'rm'
  if (!isKnown)
    throw new MeshError(
      'MESH0002',
      `mesh root ${args.operands.join(' ')}: expected ls, move NAME, rm NAME or confirm-restore`,
      {
        hints: ['mesh root --help'],
      },
    )
  using client = await openClient(context, args)
  const view =
    verb === 'confirm-restore'
      ? await client.call('POST /api/confirm-restore', RootsView)
      : name === undefined
        ? await client.call('GET /api/roots', RootsView, { isShown: true })
        : verb === 'move'
          ? await transferLeadership(client, name)
          : await client.call('POST /api/roots/{id}/remove', RootsView, { id: name })
  if (args.flag('json')) {
    await printJson(context.stdout, { v: 1, ...view })
    return 0
  }
  const lines = table<RootsView['roots'][number]>(
    [
      { header: 'ROOT', cell: (one) => one.name },
      { header: 'STATE', cell: ({ state }) => state },
      { header: 'ADDRESS', cell: ({ addresses }) => addresses.join(', ') },
      { header: 'VERSION', cell: ({ version }) => version },
    ],
    view.roots,
    viewOptions(context),
  )
  await printLines(context.stdout, [
    ...lines,
    ...Object.entries(view.settings ?? {}).map(
      ([key, value]) => `setting: ${key} = ${JSON.stringify(value)}`,
    ),
    ...view.problems.map((text) => `problem: ${text}`),
  ])
  await printLines(
    context.stderr,
    verb === 'confirm-restore'
      ? ['the restore is confirmed, and its tokens work again unless they were revoked']
      : notesOf(view, verb === 'rm' ? name : undefined),
  )
  return 0
}

function notesOf({ engine, roots }: RootsView, removed: string | undefined): string[] {
  if (removed !== undefined)
    return [
      `note: ${removed} stops by itself; delete its data directory, which has the keys of the mesh`,
    ]
  if (engine === 'level')
    return [
      'note: the state is on this root alone: back it up by mesh backup FILE, or start it with --etcd URL',
    ]
  return roots.length === 1
    ? ['note: there is no standby; add one: mesh token create --role root']
    : []
}

/**
 * Transfers leadership to the named root and waits until it leads. Repeats the idempotent request while another root
 * leads, because the request may be lost with the old leader or another root may win the election.
 */
export async function transferLeadership(
  client: Pick<Client, 'context' | 'json'>,
  name: string,
): Promise<RootsView> {
  const { clock } = client.context
  let failure: unknown
  const unlessChanging = (error: unknown): undefined => {
    if (!hasCode(error, ...CHANGING)) throw error
    failure = error
    return undefined
  }
  const order = (): Promise<RootsView> =>
    client.json(RootsView, pathOf('POST /api/roots/{id}/lead', { id: name }), {
      method: 'POST',
      isTriedOnce: true,
    })
  using _ = keepAlive()
  await order().catch((error: unknown) => {
    // A standby's rejection is final. The same code is transient if it comes from a leader whose term just ended.
    if (hasCode(error, 'MESH0116') && messageOf(error).includes(' is a standby')) throw error
    unlessChanging(error)
  })
  let orderedAtMs = clock.nowMs()
  for (
    const endMs = clock.nowMs() + MOVE_MS_MAX;
    clock.nowMs() < endMs;
    await sleep(clock, LOOK_MS)
  ) {
    const view = await client.json(RootsView, pathOf('GET /api/roots')).catch(unlessChanging)
    const leader = view?.roots.find(({ state }) => state === 'leader')
    if (view === undefined || leader === undefined) continue
    if (leader.name === name) return view
    if (clock.nowMs() - orderedAtMs < REPEAT_MS) continue
    await order().catch(unlessChanging)
    orderedAtMs = clock.nowMs()
  }
  throw new MeshError(
    'MESH0120',
    `${name} has not become the leader within ${MOVE_MS_MAX / 1000} s`,
    {
      hints: [
        ...(failure === undefined ? [] : [`the last error: ${messageOf(failure)}`]),
        `see the log of ${name}, and: mesh root ls`,
      ],
    },
  )
}
