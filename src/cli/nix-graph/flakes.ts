/** Evaluates `FLAKE` or `FLAKE#ATTR` with the local Nix. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { Context } from '../../client/invocation/context.ts'
import { readNixSettings } from './local-nix.ts'
import { NIX, runTool } from './run-tool.ts'

/** Returns the `.drv` files of the flake outputs. Throws MESH0203. */
export async function evaluateFlakes(
  context: Context,
  flakes: readonly string[],
  options: readonly string[],
): Promise<string[]> {
  const printed = await runTool(context, [
    ...NIX,
    'path-info',
    '--derivation',
    ...options,
    '--',
    // To Nix, a bare word is a name in its registry.
    ...flakes.map((one) => (/^[./]|[:#]/.test(one) ? one : `./${one}`)),
  ]).catch((error: unknown) => {
    throw new MeshError('MESH0203', `the flake cannot be evaluated: ${messageOf(error)}`, {
      where: flakes.join(' '),
      hints: [
        hasCode(error, 'ENOENT')
          ? 'install Nix 2.4 or newer, and put nix on PATH'
          : 'see the message of Nix above',
      ],
    })
  })
  const paths = printed.split('\n').filter(Boolean)
  if (paths.every((path) => existsSync(path))) return paths
  const root = nixStoreRootOf(context, (await readNixSettings(context)).get('store'))
  return paths.map((path) => join(root, path))
}

/** Returns the directory that contains `nix/store`, for a Nix whose store is not at `/`. */
function nixStoreRootOf({ env }: Context, nixStore = 'auto'): string {
  // Nix falls back to this store if it cannot create /nix.
  if (nixStore === 'auto')
    return join(env['XDG_DATA_HOME'] ?? join(env['HOME'] ?? '', '.local/share'), 'nix/root')
  const [place = '', query] = nixStore.replace(/^local:\/\//, '').split('?')
  return new URLSearchParams(query).get('root') ?? (place.startsWith('/') ? place : '/')
}
