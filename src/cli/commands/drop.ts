/** `mesh drop`: makes the mesh forget the contents of Nix and Guix store paths. */
import { realpathSync } from 'node:fs'
import { resolve } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { parseNixPath } from '../../nix/store-path.ts'
import { DroppedPaths } from '../../wire/jobs/nix-object-messages.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'

export async function drop(context: Context, args: Arguments): Promise<number> {
  const paths = args.operands.map((text) => nixPathOf(context, text))
  using client = await openClient(context, args)
  const answer = await client.call('POST /api/dropped-paths', DroppedPaths, {
    body: { paths },
    isShown: true,
  })
  if (args.flag('json')) await printJson(context.stdout, answer)
  else
    await printLines(context.stdout, [
      ...answer.dropped.map((path) => `dropped ${path}`),
      'The next request that needs one of them gets it from a binary cache or its local store, or builds it.',
    ])
  return 0
}

/** Accepts a store path, a file below one, or a link to one such as Nix's `result`. */
function nixPathOf({ cwd }: Context, text: string): string {
  const objectOf = (file: string): string | undefined => {
    const path = file.split('/').slice(0, 4).join('/')
    return parseNixPath(path) && path
  }
  const path =
    objectOf(text) ?? objectOf(ifAccessible(() => realpathSync(resolve(cwd, text))) ?? '')
  if (path !== undefined) return path
  throw new MeshError('MESH0002', `mesh drop: ${JSON.stringify(text)} is not a store path`, {
    hints: ['name an output, such as /nix/store/HASH-hello-2.12'],
  })
}
