/** Builds `layers.nix` with the newest Nix, and checks that each of its derivations ran once, and in its place. */
import assert from 'node:assert/strict'
import { chmodSync, mkdtempDisposableSync } from 'node:fs'
import { join } from 'node:path'
import { thisSystem } from '../../../src/client/submit/submission.ts'
import { NEWER_NIX } from '../../support/needs.ts'
import type { Daemon } from '../meshes.ts'
import type { Nix } from './nix.ts'

/** `__noChroot` needs a relaxed sandbox, and the newest Nix's default paths name a shell that may be missing. */
export const LAYERS_SETTINGS = { sandbox: 'relaxed', 'sandbox-paths': '' }
/** The derivations beside the layers, without the profile, which prints nothing. */
const OTHERS_COUNT = 6

export interface Shape {
  /** The steps of all layers. There must be at least three layers. */
  readonly count: number
  readonly width: number
}

export interface RemoteBuilder {
  readonly scheme: string
  readonly node: Daemon
  /** The directory of `mesh-serve`. */
  readonly programs: string
}

export interface BuiltLayers {
  /** The NAR hash of the top, which depends on the bytes of all steps. */
  readonly hash: string
  /** The names of the derivations that Nix gave to the remote builder. */
  readonly remote: readonly string[]
  /** What the client printed, without Nix's progress and the builders' own lines. */
  readonly notices: readonly string[]
}

const PROGRESS =
  /^(ran |building '|copying |waiting for a free build user|these \d+ derivations|this derivation| {2}\/nix\/store\/|created \d+ symlinks|$)/

/** Without `builder`, Nix builds all by itself. `within` is a command prefix. */
export async function buildLayers(
  nix: Nix,
  { count, width }: Shape,
  builder?: RemoteBuilder,
  within: readonly string[] = [],
): Promise<BuiltLayers> {
  const url =
    builder &&
    `${builder.scheme}://localhost?remote-program=${join(builder.programs, 'mesh-serve')}`
  // The newest Nix builds nothing below a directory that all may write to.
  using builds = mkdtempDisposableSync('/run/mesh-layers-')
  chmodSync(builds.path, 0o755)
  const { code, stdout, stderr } = await nix.run(
    'env',
    [
      ...[...within, 'nix-build', 'layers.nix', '--no-out-link', '--max-jobs', '2'],
      ...['--option', 'build-dir', builds.path],
      ...['--arg', 'count', `${count}`, '--arg', 'width', `${width}`],
      ...['--builders', url === undefined ? '' : `${url} ${thisSystem()} - 100`],
    ],
    {
      PATH: `${NEWER_NIX}:${process.env['PATH']}`,
      ...(builder && { MESH_SOCKET: builder.node.file.socket, MESH_WARM: '0' }),
    },
  )
  assert.equal(code, 0, stderr)
  const namesBy = (line: RegExp): string[] =>
    [...stderr.matchAll(line)].map(([, name = '']) => name)
  const ran = namesBy(/^ran (\S+)$/gm)
  assert.deepEqual(ran, [...new Set(ran)], 'a derivation ran twice')
  assert.equal(ran.length, count + OTHERS_COUNT, stderr)
  const [hash = ''] = await nix.lines('nix', 'hash', 'path', nix.root + stdout.trim())
  return {
    hash,
    remote: namesBy(/^building '\/nix\/store\/\w+-(\S+)\.drv' on 'ssh/gm),
    notices: stderr.split('\n').filter((line) => !PROGRESS.test(line)),
  }
}
