/** How many CPUs a derivation of Nix or Guix gets, and where its download is looked for. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { NixDerivation } from '../../../src/nix/derivations/derivation-text.ts'
import { builtinDownloadOf } from '../../../src/nix/derivations/download.ts'
import { toMeshDerivation, NIX_BUILD_TIME_LIMITS } from '../../../src/nix/graphs/mesh-derivation.ts'
import { isBigParallel } from '../../../src/wire/jobs/derivation.ts'
import { resolveDerivation } from '../../../src/wire/jobs/derivation-fields.ts'
import { withStanding } from '../../../src/wire/jobs/path-decisions.ts'
import { EMPTY_DIGEST } from '../../../src/wire/core/digest.ts'

const NIX = '/nix/store/qr9jjilsw13hka8ypvkj0vyjf49yyx7q-hello-2.10'
const GUIX = '/gnu/store/hbdalsf5lpf01x4dcknwx6xbn6n5km6k-hello-2.10.tar.gz'
/** The source of GNU Hello 2.10. */
const HELLO_SHA256 = '31e066137a962676e89f69d1b65382de95a7ef7d914b8cb956f41ea72e0f516b'

const derivationOf = (
  path: string,
  env: Readonly<Record<string, string>>,
  builder = '/bin/sh',
): NixDerivation => ({
  outputs: [
    builder.startsWith('builtin:')
      ? { name: 'out', path, algorithm: 'sha256', hash: HELLO_SHA256 }
      : { name: 'out', path, algorithm: '', hash: '' },
  ],
  inputDerivations: [],
  inputSources: [],
  system: 'x86_64-linux',
  builder,
  args: [],
  env: Object.entries(env),
})

test('mesh-derivation: a build may have many CPUs unless it is known to be serial', () => {
  const recipe = { kind: 'file', digest: EMPTY_DIGEST, size: 0, executable: false } as const
  const given = { name: 'hello', recipe, inputs: {}, run: NIX_BUILD_TIME_LIMITS, where: '' }
  for (const [derivation, max] of [
    [derivationOf(GUIX, {}), 64],
    [derivationOf(NIX, {}), 64],
    [derivationOf(NIX, { enableParallelBuilding: '1' }), 64],
    [derivationOf(NIX, { enableParallelBuilding: '' }), 1],
    [derivationOf(NIX, { __json: '{"enableParallelBuilding":false}' }), 1],
    [derivationOf(NIX, { enableParallelBuilding: '', requiredSystemFeatures: 'big-parallel' }), 64],
    [derivationOf(GUIX, {}, 'builtin:download'), 1],
  ] as const)
    assert.deepEqual(
      toMeshDerivation(derivation, given).needs.cpus,
      { min: 1, max },
      JSON.stringify(derivation),
    )
})

test('mesh-derivation: big-parallel reaches the scheduler, and is no part of the key', () => {
  const recipe = { kind: 'file', digest: EMPTY_DIGEST, size: 0, executable: false } as const
  const given = { name: 'llvm', recipe, inputs: {}, run: NIX_BUILD_TIME_LIMITS, where: '' }
  const plain = toMeshDerivation(derivationOf(NIX, {}), given)
  const big = toMeshDerivation(derivationOf(NIX, { requiredSystemFeatures: 'big-parallel' }), given)
  assert.deepEqual([plain, big, withStanding(big, 'proven')].map(isBigParallel), [
    false,
    true,
    true,
  ])
  assert.deepEqual(big.needs, plain.needs)
  assert.deepEqual(
    resolveDerivation(big, () => undefined),
    resolveDerivation(plain, () => undefined) ?? assert.fail(),
  )
})

test('download: the fallback URL of a Guix source contains its nix32 hash', () => {
  const url = 'https://ftp.gnu.org/gnu/hello/hello-2.10.tar.gz'
  const derivation = derivationOf(GUIX, { url: `"${url}"` }, 'builtin:download')
  // As the package definition of Guix has it.
  const hash = '0ssi1wpaf7plaswqqjwigppsg5fyh99vdlb9kzl7c9lng89ndq1i'
  assert.deepEqual(builtinDownloadOf(derivation, '', undefined)?.urls, [
    url,
    `https://ci.guix.gnu.org/file/hello-2.10.tar.gz/sha256/${hash}`,
  ])
})
