/** A job that is too large for a lease shows only once it has its inputs. */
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
