/** `mesh root`: the roots of a mesh, and which of them leads. */
import { sleep } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import { RootsView } from '../../wire/roots.ts'
import { openClient, type Client } from '../client/client.ts'
import type { Arguments } from '../invocation/command.ts'
import { printJson, printLines, type Context } from '../invocation/context.ts'
import { table } from '../text/table.ts'
import { viewOptions } from '../views/query-views.ts'

const MOVE_MS_MAX = 30_000
const LOOK_MS = 100

export async function root(context: Context, args: Arguments): Promise<number> {
  const [verb, name] = args.operands
  const isKnown = name === undefined ? verb === 'ls' : verb === 'move' || verb === 'rm'
  if (!isKnown)
    throw new MeshError(
      'MESH0002',
      `mesh root ${args.operands.join(' ')}: expected ls, move NAME or rm NAME`,
      {
        hints: ['mesh root --help'],
      },
    )
  using client = await openClient(context, args)
  const view =
    name === undefined
      ? await client.json(RootsView, '/api/roots', { isShown: true })
      : verb === 'move'
        ? await move(client, name)
        : await client.send(RootsView, 'POST', `/api/roots/${encodeURIComponent(name)}/remove`)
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
  await printLines(context.stdout, [...lines, ...view.problems.map((text) => `problem: ${text}`)])
  await printLines(context.stderr, notesOf(view, verb === 'rm' ? name : undefined))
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

/** The old leader may be gone before it answers, and no root answers for a moment. */
async function move(client: Client, name: string): Promise<RootsView> {
  const { clock } = client.context
  const unlessChanging = (error: unknown): undefined => {
    if (hasCode(error, 'MESH0116', 'MESH0120', 'MESH0108', 'MESH0101')) return undefined
    throw error
  }
  using _ = keepAlive()
  const order = { method: 'POST', isTriedOnce: true } as const
  await client
    .json(RootsView, `/api/roots/${encodeURIComponent(name)}/lead`, order)
    .catch((error: unknown) => {
      if (hasCode(error, 'MESH0116')) throw error
      unlessChanging(error)
    })
  for (
    const endMs = clock.nowMs() + MOVE_MS_MAX;
    clock.nowMs() < endMs;
    await sleep(clock, LOOK_MS)
  ) {
    const view = await client.json(RootsView, '/api/roots').catch(unlessChanging)
    if (view?.roots.some((one) => one.name === name && one.state === 'leader') === true) return view
  }
  throw new MeshError(
    'MESH0120',
    `${name} has not become the leader within ${MOVE_MS_MAX / 1000} s`,
    {
      hints: [`see the log of ${name}, and: mesh root ls`],
    },
  )
}
