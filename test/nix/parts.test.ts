/** A graph that is too big for one request is submitted in parts, from the bottom up. */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { findDerivation } from '../../src/cli/store-graph/read-derivations.ts'
import { graphFromDrvFiles } from '../../src/cli/store-graph/store-graph.ts'
import { Upload } from '../../src/client/upload/upload.ts'
import type { LocateStoreObjects, StoreObjectLocation } from '../../src/nix/object-plan.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { openNix } from '../e2e/nix/nix.ts'
import { planDerivationGraph } from '../../src/nix/derivation-graph.ts'
import {
  buildLeadingParts,
  type EarlierOutputs,
  type GraphPart,
} from '../../src/nix/graph-parts.ts'
import { ManualClock } from '../node/manual-clock.ts'

test('parts: each part of a large graph depends only on earlier parts @tools', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'parts-'))
  t.after(() => rmSync(directory, { recursive: true, force: true }))
  const nix = openNix(t, directory)
  if (nix === undefined) return
  const top = (await nix.instantiate('graph.nix')).get('top') ?? ''
  const built = new Set<string>()
  const find: LocateStoreObjects = async (paths) =>
    new Map(
      paths
        .filter((path) => built.has(path))
        .map((path): [string, StoreObjectLocation] => [
          path,
          { kind: 'mesh', path, closure: { digest: sha256(path), size: 1 }, needs: [] },
        ]),
    )
  const parts: string[][] = []
  const laterCounts: number[] = []
  const files = [findDerivation(nix.root + top)]
  for (let laterCount = Infinity; laterCount > 0;) {
    const upload = new Upload()
    const deps = { upload, find, partBytesMax: 1 }
    const part = await graphFromDrvFiles(deps, files, new Map([[top, 'top']]))
    laterCount = part.laterCount
    laterCounts.push(laterCount)
    const names = part.graph.derivations.map(({ name }) => name)
    parts.push(names)
    // Outputs of other parts are referenced only by content.
    for (const { inputs } of part.graph.derivations)
      for (const input of Object.values(inputs))
        if (input.kind === 'output') assert(names.includes(input.derivation))
    assert.deepEqual(part.graph.wanted, names)
    for (const { env } of part.graph.derivations)
      for (const path of Object.values(env)) built.add(path)
  }
  assert.deepEqual(
    laterCounts,
    parts.map((_part, at) => parts.length - 1 - at),
  )
  assert.deepEqual(parts.at(-1), ['top'])
})

const pathOf = (name: string): string => `/nix/store/${'a'.repeat(32)}-${name}`

/** A graph whose last derivation is wanted, with one derivation in each part. `cached` ones are in a binary cache. */
function openGraph(inputsOf: Record<string, string[]>, cached: readonly string[] = []) {
  const built: string[] = []
  const names = Object.keys(inputsOf)
  const known = new Map(
    Object.entries(inputsOf).map(([name, inputs]) => [
      pathOf(`${name}.drv`),
      {
        outputs: new Map([['out', pathOf(name)]]),
        inputs: inputs.map((input) => [pathOf(`${input}.drv`), ['out']] as const),
        sources: [],
      },
    ]),
  )
  const find: LocateStoreObjects = async () => {
    const found = new Map<string, StoreObjectLocation>()
    for (const path of cached.map(pathOf)) {
      const nar = { sha256: sha256(path), sizeBytes: 1 }
      found.set(path, {
        kind: 'cache',
        path,
        info: { path, nar, references: [], url: 'nar', compression: 'none', signatures: [] },
      })
    }
    for (const path of built.map(pathOf))
      found.set(path, { kind: 'mesh', path, closure: { digest: sha256(path), size: 1 }, needs: [] })
    return found
  }
  const plan = (earlier: EarlierOutputs): Promise<GraphPart> =>
    planDerivationGraph(
      {
        upload: new Upload(),
        find,
        earlier,
        partBytesMax: 1,
        inputsFor: async () => ({}),
        read: (path) => ({
          outputs: [{ name: 'out', path: path.slice(0, -4), algorithm: '', hash: '' }],
          inputDerivations: [],
          inputSources: [],
          system: 'x86_64-linux',
          builder: '/bin/sh',
          args: [],
          env: [],
        }),
      },
      known,
      new Map([[pathOf(`${names.at(-1)}.drv`), 'top']]),
    )
  return { built, plan, clock: new ManualClock() }
}

const TWO_CHAINS = { a: [], a2: ['a'], b: [], b2: ['b'], top: ['a2', 'b2'] }

for (const end of ['done', 'failed'] as const)
  test(`parts: a ${end === 'done' ? 'slow' : end} part holds up only its dependents`, async () => {
    const { built, ...runner } = openGraph(TWO_CHAINS)
    const others = Promise.withResolvers<void>()
    const last = await buildLeadingParts({
      ...runner,
      async build({
        graph: {
          wanted: [name = ''],
        },
      }) {
        if (name === 'a' && end === 'failed') return end
        if (name === 'a') await others.promise
        built.push(name)
        if (name === 'b2') others.resolve()
        return 'done'
      },
    })
    assert.deepEqual(
      [built, last?.graph.wanted],
      end === 'done' ? [['b', 'b2', 'a', 'a2'], ['top']] : [['b', 'b2'], undefined],
    )
  })

test('parts: downloads from a binary cache count towards the size of a part', async () => {
  const { graph, laterCount } = await openGraph(TWO_CHAINS, ['a2', 'b2']).plan(new Map())
  assert.deepEqual([graph.derivations.map(({ name }) => name), laterCount], [['a2'], 2])
})

test('parts: a part whose outputs are lost is not repeated for ever', async () => {
  await assert.rejects(buildLeadingParts({ ...openGraph(TWO_CHAINS), build: async () => 'done' }), {
    code: 'MESH0501',
  })
})
