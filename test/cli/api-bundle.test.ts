/** The bundle of `@buildmesh/mesh/api`, which users load with their own Node, from version 20 on. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { stop, transform } from 'esbuild'
import { defineGraph, path } from '../../src/cli/api.ts'
import { PROGRAMS } from '../support/programs.ts'

const API = join(PROGRAMS, '../dist/cli/api.js')

/** Removes the built-ins that came after Node 20, so that the test does not depend on having that version. */
const AS_NODE_20 = `
const iterator = Object.getPrototypeOf(Object.getPrototypeOf([].values()))
for (const [owner, names] of [
  [iterator, Object.getOwnPropertyNames(iterator).join(' ')],
  [Set.prototype, 'union intersection difference symmetricDifference isSubsetOf isSupersetOf isDisjointFrom'],
  [globalThis, 'Iterator DisposableStack AsyncDisposableStack SuppressedError Float16Array'],
  [Promise, 'withResolvers try'], [Object, 'groupBy'], [Map, 'groupBy'], [Array, 'fromAsync'],
  [RegExp, 'escape'], [Error, 'isError'],
]) for (const name of names.split(' ')) delete owner[name]
`

test('api: the bundle has only the syntax of Node 20', async (t) => {
  t.after(stop)
  const code = readFileSync(API, 'utf8')
  const [lowered, kept] = await Promise.all(
    ['node20', 'esnext'].map(async (target) => (await transform(code, { target })).code),
  )
  assert(lowered === kept)
  assert.doesNotMatch(code, /from ?"\./, 'it imports no other file')
})

test('api: a generator runs with the built-ins of Node 20, and in each Node from 20 on in PATH', () => {
  const generator = `${AS_NODE_20}
const { defineGraph, path } = await import(${JSON.stringify(API)})
console.log(JSON.stringify(defineGraph((g) => void g.derivation('a', { builder: 'cc', inputs: { src: path('a.c') } }))))`
  const expected = defineGraph(
    (g) => void g.derivation('a', { builder: 'cc', inputs: { src: path('a.c') } }),
  )
  const run = (node: string, ...args: string[]): string =>
    execFileSync(node, args, { encoding: 'utf8' })
  const others = (process.env['PATH'] ?? '')
    .split(':')
    .map((place) => join(place, 'node'))
    .filter((node) => existsSync(node) && Number.parseInt(run(node, '-v').slice(1)) >= 20)
  for (const node of new Set([process.execPath, ...others]))
    assert.deepEqual(JSON.parse(run(node, '--input-type=module', '-e', generator)), expected, node)
})
