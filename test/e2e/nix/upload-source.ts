/** Gives the mesh a source without a build, after which a worker would keep a copy of its own. */
import assert from 'node:assert/strict'
import type { Nix } from './nix.ts'

/** Uploads the result of `builtins.toFile "it" TEXT`. */
export async function uploadSource(
  nix: Nix,
  text: string,
  store: string,
  env: Readonly<Record<string, string>>,
) {
  const features = ['--extra-experimental-features', 'nix-command']
  const made = await nix.run('nix', [
    ...features,
    'eval',
    '--raw',
    '--expr',
    `builtins.toFile "it" "${text}"`,
  ])
  const copied = await nix.run('nix', [...features, 'copy', '--to', store, made.stdout], env)
  assert.equal(copied.code, 0, made.stderr + copied.stderr)
}
