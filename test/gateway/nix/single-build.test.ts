/** Which of the paths that Nix lists become inputs of a remote build. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { inputsAmong } from '../../../src/gateway/nix/single-build.ts'
import type { NixObject } from '../../../src/nix/archives/closure.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

const objectOf = (path: string, ...references: string[]): [string, NixObject] => [
  path,
  {
    path,
    references,
    entry: { kind: 'symlink', target: path },
    nar: { sha256: sha256(path), sizeBytes: 1 },
  },
]
const FOUND = new Map([
  objectOf('app', 'app', 'lib', 'upstream'),
  objectOf('lib', 'libc'),
  objectOf('libc', 'libc'),
  objectOf('source'),
])
const SOURCES = ['app', 'lib', 'libc', 'source', 'upstream']

test('single build: the inputs are the roots of the closure, and what the mesh lacks or has lost', () => {
  const inputsWithout = (lost?: string) => inputsAmong(SOURCES, FOUND, (path) => path === lost)
  assert.deepEqual(inputsWithout(), ['app', 'source', 'upstream'])
  assert.deepEqual(inputsWithout('libc'), ['app', 'libc', 'source', 'upstream'])
})
