/** What a store path was made from, and what was made from it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { madeFromOf, PathDependents, rootsOf } from '../../src/nix/path-dependents.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { MADE_FROM_PATHS_MAX } from '../../src/wire/jobs/path-decisions.ts'
import { fileEntry } from '../scheduler/samples.ts'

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
  const dependents = new PathDependents()
  for (const [name, sources] of Object.entries({ d: 'bc', b: 'a', c: 'a', f: 'dg', g: 'f', h: '' }))
    dependents.add({ path: pathOf(name), ...madeFromOf(pathOf(name), pathsOf(sources)) })
  assert.deepEqual(dependents.of(pathsOf('a')), pathsOf('bcdfg'))
  assert.deepEqual(dependents.of(pathsOf('bdb')), pathsOf('fg'))
  assert.deepEqual(dependents.of(pathsOf('h')), [])
})
