/** `mesh drop`: makes the mesh forget the contents of Nix and Guix store paths. */
import { MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import { DroppedPaths, DroppedPrivatePaths } from '../../wire/jobs/nix-object-messages.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { droppedLines } from '../views/path-views.ts'
import { findStorePath } from './store-path-operand.ts'

const HINTS = ['name an output, such as /nix/store/HASH-hello-2.12']

export async function drop(context: Context, args: Arguments): Promise<number> {
  const paths = args.operands.map((text) => {
    const path = findStorePath(context.cwd, text)
    if (path !== undefined) return path
    throw new MeshError('MESH0002', `mesh drop: ${JSON.stringify(text)} is not a store path`, {
      hints: HINTS,
    })
  })
  const [unknown, dependents] = [args.flag('unknown'), args.flag('dependents')]
  const isShared = paths.length > 0 || unknown || dependents
  if (isShared === args.flag('private'))
    throw new MeshError(
      'MESH0002',
      'mesh drop: expected PATH, --unknown or --dependents, or else --private alone',
      {
        hints: HINTS,
      },
    )
  using client = await openClient(context, args)
  if (!isShared) {
    const dropped = await client.call('POST /api/dropped-private-paths', DroppedPrivatePaths)
    if (args.flag('json')) await printJson(context.stdout, dropped)
    else
      await printLines(context.stdout, [`dropped ${plural(dropped.droppedCount, 'private path')}`])
    return 0
  }
  const answer = await client.call('POST /api/dropped-paths', DroppedPaths, {
    body: { paths, ...(unknown && { unknown }), ...(dependents && { dependents }) },
    isShown: true,
    isLong: true,
  })
  const again = ['mesh drop', ...paths, ...(unknown ? ['--unknown'] : [])].join(' ')
  if (args.flag('json')) await printJson(context.stdout, answer)
  else
    await printLines(context.stdout, [
      ...droppedLines(answer, again),
      answer.dropped.length === 0
        ? 'No store path matches.'
        : 'The next request that needs a dropped path gets it from a binary cache or its local store, or builds it.',
    ])
  return 0
}
