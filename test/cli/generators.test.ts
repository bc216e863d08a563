/** The forms of a generator's default export that docs/derivations.md names. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { readGraphFile } from '../../src/cli/graph-file/read-graph-file.ts'
import { temporaryDirectory } from '../store/support.ts'

const ADD = `graph.derivation('a', { builder: '/bin/true' })`
const GRAPH = { mesh: 1, sources: {}, derivation: { a: { builder: '/bin/true' } } }

async function read(exported: string): Promise<unknown> {
  using directory = temporaryDirectory()
  const text = `import { defineGraph } from '@buildmesh/mesh/api'\nexport default ${exported}\n`
  writeFileSync(join(directory.path, 'graph.ts'), text)
  const { located } = await readGraphFile({ cwd: directory.path, stdin: process.stdin }, 'graph.ts')
  return located.value
}

for (const [form, exported] of Object.entries({
  'a function with braces': `defineGraph((graph) => { ${ADD} })`,
  'a function without braces': `defineGraph((graph) => ${ADD})`,
  'an async function': `defineGraph(async (graph) => { await null; ${ADD} })`,
  'a plain object': JSON.stringify(GRAPH),
  'a function that gives an object': `() => (${JSON.stringify(GRAPH)})`,
  'an async function that gives an object': `async () => (${JSON.stringify(GRAPH)})`,
}))
  test(`generators: ${form}`, async () => assert.deepEqual(await read(exported), GRAPH))

test('generators: the error of an async function is told with its file', () =>
  assert.rejects(read(`defineGraph(async () => { await null; throw new Error('no list') })`), {
    code: 'MESH0203',
    message: /^running graph\.ts: Error: no list/,
  }))
