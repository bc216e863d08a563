/** The `closureSize` of a structured `exportReferencesGraph`. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { closureSizesOf } from '../../../src/nix/archives/closure-sizes.ts'
import { closureOf, type NixObject } from '../../../src/nix/archives/closure.ts'
import { graphJson } from '../../../src/nix/builds/reference-graph.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

const pathOf = (id: number): string => `/nix/store/${`${id}`.padStart(32, '0')}-object`
const object = (id: number, sizeBytes: number, references: readonly number[]): NixObject => ({
  path: pathOf(id),
  entry: { kind: 'symlink', target: 'x' },
  nar: { sha256: sha256(`${id}`), sizeBytes },
  references: [...new Set(references)].map(pathOf).toSorted(),
})

test('closure sizes: each is the sum over the closure, in which a shared object counts once', async () => {
  const drawn = fc.tuple(fc.integer({ min: 1, max: 2 ** 40 }), fc.array(fc.nat(), { maxLength: 4 }))
  await fc.assert(
    fc.property(fc.array(drawn, { maxLength: 100, size: 'max' }), (rows) => {
      const objects = rows.map(([sizeBytes, picks], id) =>
        object(
          id,
          sizeBytes,
          picks.map((pick) => id + (pick % (rows.length - id))),
        ),
      )
      const known = new Map(objects.map((one) => [one.path, one]))
      const sizeOf = (path: string): number =>
        closureOf(known, [path])
          .values()
          .reduce((sum, { nar }) => sum + nar.sizeBytes, 0)
      assert.deepEqual(
        closureSizesOf(objects),
        new Map(objects.map(({ path }) => [path, sizeOf(path)])),
      )
    }),
    { numRuns: 30 },
  )
})

test('closure sizes: a long chain is not walked anew for each of its paths', () => {
  const count = 2_000
  let readCount = 0
  const chain = Array.from({ length: count }, (_, id): NixObject => {
    const plain = object(id, 8, [id, Math.max(0, id - 1)])
    return {
      ...plain,
      get references() {
        readCount += 1
        return plain.references
      },
    }
  })
  const inputs = new Map(chain.map((one) => [one.path, one]))
  const graph = graphJson({ inputs }, [pathOf(count - 1)])
  assert.partialDeepStrictEqual(graph.at(-1), { path: pathOf(count - 1), closureSize: count * 8 })
  assert(readCount < count * 20, `${readCount}`)
})

test('closure sizes: a cycle is a fault of the derivation', () => {
  assert.throws(() => closureSizesOf([object(0, 8, [1]), object(1, 8, [0])]), { code: 'MESH0203' })
})
