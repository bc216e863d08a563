/** Derivations that use each field of 0.5 between them. `fixtures/golden/derivations-0.5.json` has their digests. */
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import type { Derivation, InputRef } from '../../../src/wire/jobs/derivation.ts'
import { DERIVATION } from '../samples.ts'

export const builtOutput = (derivation: string, output: string): Entry => ({
  kind: 'dir',
  digest: sha256(`${derivation}.${output}`),
  size: 55,
})

const stored: InputRef = { kind: 'entry', entry: { kind: 'dir', digest: sha256('one'), size: 9 } }
const built: InputRef = { kind: 'output', derivation: 'base', output: 'out' }
const needs = { ...DERIVATION.needs, cpus: { min: 2, max: 2 } }

export const DIRECT: Derivation = { ...DERIVATION, inputs: { src: stored }, variants: [], needs }

export const SAMPLES: Readonly<Record<string, Derivation>> = {
  graph: DERIVATION,
  direct: DIRECT,
  'direct with a PATH': { ...DIRECT, env: { PATH: '/opt/bin' }, network: true, sealed: false },
  'direct in an image': { ...DIRECT, image: [stored] },
  'empty image': { ...DIRECT, image: [] },
  'built image': { ...DIRECT, image: [built, stored] },
  'range of CPUs': { ...DIRECT, needs: DERIVATION.needs },
  variants: {
    ...DIRECT,
    image: [stored],
    variants: [
      { host: 'x86_64-linux', args: ['a'], env: {}, inputs: { more: built }, image: [built] },
      { host: 'i686-linux', machine: 'x86_64-linux', args: [], env: {}, inputs: {}, image: [] },
    ],
  },
  vm: { ...DIRECT, vm: { isRoot: true }, env: { mesh_needs_vm: '1' } },
  'vm with a kernel': { ...DIRECT, vm: { isRoot: false, kernel: built } },
  download: {
    ...DIRECT,
    builder: 'builtin:fetch',
    fetch: { urls: ['https://example.org/a'], sha256: sha256('a') },
  },
  verified: { ...DIRECT, run: { ...DIRECT.run, verify: 2 } },
  'with a secret': { ...DIRECT, run: { ...DIRECT.run, credentials: ['token'] } },
  'all that is not in the key': {
    ...DIRECT,
    optional: ['src'],
    lines: { cpus: 3 },
    run: { ...DIRECT.run, maxOutputBytes: 1, fatal: ['no'], keepFailed: true, cache: false },
  },
}
