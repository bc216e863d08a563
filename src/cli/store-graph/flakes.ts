/** Evaluates `FLAKE#ATTR` with the local Nix. */
import { spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import type { Context } from '../../client/invocation/context.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'

const OUTPUT_BYTES_MAX = 16 * 1024 * 1024

/** Returns the `.drv` files of the flake outputs. Throws MESH0203. */
export async function evaluateFlakes(
  context: Context,
  flakes: readonly string[],
): Promise<string[]> {
  const where = flakes.join(' ')
  const printed = await runNix(context, ['path-info', '--derivation', '--', ...flakes], where)
  const paths = printed.split('\n').filter(Boolean)
  if (paths.every((path) => existsSync(path))) return paths
  const root = storeRootOf(
    context,
    await runNix(context, ['show-config', '--quiet', '--quiet', '--quiet'], where),
  )
  return paths.map((path) => join(root, path))
}

/** Returns the directory that contains `nix/store`, for a Nix whose store is not at `/`. */
function storeRootOf({ env }: Context, settings: string): string {
  const [, store = 'auto'] = /^store = (.+)$/m.exec(settings) ?? []
  // Nix falls back to this store if it cannot create /nix.
  if (store === 'auto')
    return join(env['XDG_DATA_HOME'] ?? join(env['HOME'] ?? '', '.local/share'), 'nix/root')
  const [place = '', query] = store.replace(/^local:\/\//, '').split('?')
  return new URLSearchParams(query).get('root') ?? (place.startsWith('/') ? place : '/')
}

/** Returns the standard output of a Nix command, and passes its messages on. */
async function runNix(
  { cwd, env, stderr, gone }: Context,
  args: readonly string[],
  where: string,
): Promise<string> {
  const child = spawn('nix', ['--extra-experimental-features', 'nix-command flakes', ...args], {
    cwd,
    env,
    signal: gone,
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  child.stderr.on('data', (bytes: Buffer) => void stderr.write(bytes))
  const ended = new Promise<void>((resolve, reject) => {
    const fail = (why: string, hint: string): void =>
      reject(
        new MeshError('MESH0203', `the flake cannot be evaluated: ${why}`, {
          where,
          hints: [hint],
        }),
      )
    child.once('error', ({ message }) =>
      fail(message, 'install Nix 2.4 or newer, and put nix on PATH'),
    )
    child.once('close', (code, signal) => {
      if (code === 0) resolve()
      else fail(`nix exited with ${code ?? signal}`, 'see the message of Nix above')
    })
  })
  const [, output] = await Promise.all([ended, collectBytes(child.stdout, OUTPUT_BYTES_MAX)])
  return Buffer.from(output).toString()
}
