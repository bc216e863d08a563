/** The refusals that show only once a plan has its jobs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { messageOf } from '../../../src/base/errors.ts'
import { planDerivationGraph, summaryOf } from '../../../src/nix/graphs/derivation-graph.ts'
import type { NixDerivation } from '../../../src/nix/derivations/derivation-text.ts'
import { EMPTY_DIGEST } from '../../../src/wire/core/digest.ts'
import { INPUTS_MAX, type InputRef } from '../../../src/wire/jobs/derivation.ts'

const pathOf = (name: string): string => `/nix/store/${'0'.repeat(32)}-${name}`
const SOURCE: InputRef = { kind: 'entry', entry: { kind: 'dir', digest: EMPTY_DIGEST, size: 0 } }

function derivationOf(name: string, input = '', sources = 0): readonly [string, NixDerivation] {
  return [
    pathOf(`${name}.drv`),
    {
      outputs: [{ name: 'out', path: pathOf(name), algorithm: '', hash: '' }],
      inputDerivations: input === '' ? [] : [[pathOf(`${input}.drv`), ['out']]],
      inputSources: Array.from({ length: sources }, (_, at) => `source.${at}`),
      system: 'x86_64-linux',
      builder: '/bin/sh',
      args: [],
      env: [],
    },
  ]
}

test('derivation-graph: too many inputs refuse only the targets that need the job', async () => {
  const all = new Map([
    derivationOf('below'),
    derivationOf('large', 'below', INPUTS_MAX),
    derivationOf('above', 'large'),
    derivationOf('other'),
  ])
  const wanted = new Map(['above', 'other'].map((name) => [pathOf(`${name}.drv`), name]))
  const refused: string[] = []
  const graph = await planDerivationGraph(
    {
      upload: { addBytes: () => undefined },
      find: async () => new Map(),
      read: (path) => all.get(path) ?? assert.fail(path),
      inputsFor: async (sources) => Object.fromEntries(sources.map((name) => [name, SOURCE])),
      onRefused(path, error) {
        refused.push(`${wanted.get(path)}: ${messageOf(error)}`)
        wanted.delete(path)
      },
    },
    new Map(all.entries().map(([path, derivation]) => [path, summaryOf(derivation)])),
    wanted,
  )
  assert.deepEqual(refused, ['above: derivation "large" has 10002 inputs, the limit is 10000'])
  assert.deepEqual(
    graph.derivations.map(({ name }) => name),
    ['other'],
  )
  assert.deepEqual(graph.wanted, ['other'])
})

test('derivation-graph: a refused reference of a cached target refuses only that target', async () => {
  const [path, open] = derivationOf('open')
  const all = new Map([
    [path, { ...open, env: [['__noChroot', '1']] }],
    derivationOf('cached', 'open'),
    derivationOf('other'),
  ])
  const wanted = new Map(['cached', 'other'].map((name) => [pathOf(`${name}.drv`), name]))
  const info = {
    path: pathOf('cached'),
    nar: { sha256: EMPTY_DIGEST, sizeBytes: 1 },
    references: [pathOf('open')],
    url: 'http://127.0.0.1/nar',
    compression: 'none',
    signatures: [],
  }
  const refused: string[] = []
  const graph = await planDerivationGraph(
    {
      upload: { addBytes: () => undefined },
      find: async () => new Map([[info.path, { kind: 'cache', path: info.path, info }]]),
      read: (drv) => all.get(drv) ?? assert.fail(drv),
      inputsFor: async () => ({}),
      onRefused(drv, error) {
        refused.push(`${wanted.get(drv)}: ${messageOf(error)}`)
        wanted.delete(drv)
      },
    },
    new Map(all.entries().map(([drv, derivation]) => [drv, summaryOf(derivation)])),
    wanted,
  )
  assert.match(refused.join('\n'), /^cached: \S+-open.drv has __noChroot.*$/)
  assert.deepEqual(
    graph.derivations.map(({ name }) => name),
    ['other'],
  )
})
