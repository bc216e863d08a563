/** What a store path was made from, and what was made from it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { madeFromOf, PathDependents, rootsOf } from '../../../src/nix/paths/path-dependents.ts'
import { ProvenInputs } from '../../../src/nix/paths/proven-inputs.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { MADE_FROM_PATHS_MAX } from '../../../src/wire/jobs/path-decisions.ts'
import { fileEntry } from '../../scheduler/samples.ts'

const pathOf = (letter: string): string => `/nix/store/${letter.repeat(32)}-name`
const pathsOf = (letters: string): string[] => letters.split('').map(pathOf)

test('path dependents: a root may refer to itself', () => {
  const files = { entry: fileEntry(''), nar: { sha256: sha256(''), sizeBytes: 1 } }
  const objects = Object.entries({ a: 'ab', b: 'c', c: '', d: '' }).map(
    ([name, references]) =>
      [pathOf(name), { ...files, path: pathOf(name), references: pathsOf(references) }] as const,
  )
  assert.deepEqual(rootsOf(new Map(objects)), pathsOf('ad'))
})

test('path dependents: a path records each other source once, up to the limit', () => {
  assert.deepEqual(madeFromOf(pathOf('a'), pathsOf('bacb')), { madeFrom: 'bbbbbbbbbbcccccccccc' })
  assert.deepEqual(madeFromOf(pathOf('a'), pathsOf('a')), {})
  const many = Array.from(
    { length: MADE_FROM_PATHS_MAX + 1 },
    (_, at) => `/nix/store/${String(at).padStart(10, '0').padEnd(32, '0')}-name`,
  )
  assert.equal(madeFromOf(pathOf('a'), many).madeFrom?.length, 200_000)
})

test('path dependents: the nearest come first, once each, also in a cycle', () => {
  const dependents = new PathDependents(() => undefined)
  for (const [name, sources] of Object.entries({ d: 'bc', b: 'a', c: 'a', f: 'dg', g: 'f', h: '' }))
    dependents.add({ path: pathOf(name), ...madeFromOf(pathOf(name), pathsOf(sources)) })
  assert.deepEqual(dependents.of(pathsOf('a')), pathsOf('bcdfg'))
  assert.deepEqual(dependents.of(pathsOf('bdb')), pathsOf('fg'))
  assert.deepEqual(dependents.of(pathsOf('h')), [])
})

test('path dependents: a supplied path goes by its derivations, as far as they are known', () => {
  const proven = new ProvenInputs()
  // Nobody has supplied `b` or `g`, and the derivations of `h` and `i` are unknown.
  for (const [name, made] of Object.entries({ a: '', b: 'a', c: 'b', d: '', f: 'g', g: 'h' }))
    proven.add(pathsOf(name), { made: pathsOf(made), sources: pathsOf('s') })
  const dependents = new PathDependents((prefix) => proven.find(prefix))
  const origin = { kind: 'supplied', atWall: 0, supplier: { user: 'ci' } } as const
  for (const path of pathsOf('cdfi')) dependents.add({ path, origin })
  assert.deepEqual(dependents.of(pathsOf('a')), pathsOf('c'))
  assert.deepEqual(dependents.of(pathsOf('s')).toSorted(), pathsOf('cdf'))
  assert.deepEqual(dependents.withUnknownInputs().toSorted(), pathsOf('fi'))
})
