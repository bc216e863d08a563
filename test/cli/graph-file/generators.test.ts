/** Graph generators: export forms, imports, errors and console output. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'
import { cleanEnv } from '../../../scripts/cluster.ts'
import { readGraphFile } from '../../../src/cli/graph-file/read-graph-file.ts'
import { MESH } from '../../support/programs.ts'
import { Workplace } from '../mesh-process.ts'

const IMPORT = `import { defineGraph } from '@buildmesh/mesh/api'`
const ADD = `graph.derivation('a', { builder: '/bin/true' })`
const GRAPH = { mesh: 1, sources: {}, derivation: { a: { builder: '/bin/true' } } }

/** The first of the files is the generator. */
async function read(files: Record<string, string>): Promise<unknown> {
  using place = new Workplace()
  for (const [name, text] of Object.entries(files)) place.write(name, text)
  const [first = ''] = Object.keys(files)
  return (await readGraphFile({ cwd: place.directory, stdin: process.stdin }, first)).parsedFile
    .value
}

const exporting = (value: string) => ({ 'graph.ts': `${IMPORT}\nexport default ${value}\n` })

for (const [form, exported] of Object.entries({
  'a function with braces': `defineGraph((graph) => { ${ADD} })`,
  'a function without braces': `defineGraph((graph) => ${ADD})`,
  'an async function': `defineGraph(async (graph) => { await null; ${ADD} })`,
  'a plain object': JSON.stringify(GRAPH),
  'a function that gives an object': `() => (${JSON.stringify(GRAPH)})`,
  'an async function that gives an object': `async () => (${JSON.stringify(GRAPH)})`,
}))
  test(`generators: the default export may be ${form}`, async () =>
    assert.deepEqual(await read(exporting(exported)), GRAPH))

test('generators: CommonJS works with .js, .cjs and .cts', async () => {
  const text = `module.exports = require('@buildmesh/mesh/api').defineGraph((graph) => ${ADD})`
  for (const name of ['graph.js', 'graph.cjs', 'graph.cts'])
    assert.deepEqual(await read({ [name]: text }), GRAPH, name)
})

test('generators: TypeScript imports resolve with or without an extension', async () => {
  const text = `const graph: object = ${JSON.stringify(GRAPH)}\nexport default graph`
  for (const [specifier, file] of [
    ['./lib.ts', 'lib.ts'],
    ['./lib', 'lib.ts'],
    ['./lib.js', 'lib.ts'],
    ['./lib.mjs', 'lib.mts'],
    ['./lib', 'lib/index.ts'],
  ] as const) {
    const files = { 'graph.ts': `export { default } from '${specifier}'`, [file]: text }
    assert.deepEqual(await read(files), GRAPH, specifier)
  }
  await assert.rejects(read({ 'graph.ts': `export { default } from './lib'` }), {
    message: /Cannot find module '[^']*\/lib' imported from \S*graph\.ts$/,
  })
})

test("generators: an error's stack shows only frames in the generator", async () => {
  const adding = (input: string): string =>
    `defineGraph((graph) => graph.derivation('a', { builder: 'x', inputs: { b: ${input} } }))`
  for (const [exported, said] of [
    [`defineGraph(async () => { await null; throw new Error('no list') })`, 'no list'],
    [adding(`'b.c'`), 'the input "b" of the derivation "a" is "b.c": a file is path("b.c")'],
    [
      adding('null'),
      'the input "b" of the derivation "a" is null: is there an output of that name?',
    ],
  ] as const)
    await assert.rejects(read(exporting(exported)), ({ message }: Error) => {
      const [first, ...frames] = message.split('\n')
      assert.equal(first, `running graph.ts: Error: ${said}`)
      assert(frames.length > 0 && frames.every((frame) => frame.includes('/graph.ts:2:')), message)
      return true
    })
})

test('generators: console output and leftover timers affect neither --json nor exit', async () => {
  using place = new Workplace()
  const noisy = `(console.log('hello'), setInterval(() => {}, 1000), ${JSON.stringify(GRAPH)})`
  place.write('graph.ts', exporting(noisy)['graph.ts'])
  const { code, stdout, stderr } = await place.start('graph', 'graph.ts', '--json').ended
  assert.deepEqual([code, stderr], [0, 'hello\n'])
  assert.doesNotThrow(() => JSON.parse(stdout))
})

test('generators: adding a derivation after defineGraph has returned is an error', async () => {
  using place = new Workplace()
  const late = `async (name) => { await import('node:os'); graph.derivation(name, { builder: 'x' }) }`
  const exported = `defineGraph((graph) => { ${ADD}; ['late'].forEach(${late}) })`
  place.write('graph.ts', exporting(exported)['graph.ts'])
  const { code, stderr } = await place.start('graph', 'graph.ts').ended
  assert.match(stderr, /MESH0203.*"late" is added after the function of defineGraph has ended/)
  assert.equal(code, 2)
})

test('generators: output to a slow reader is flushed before exit', () => {
  // The pipe is full before mesh writes to it.
  const line = '(head -c 65536 /dev/zero; "$0" version) | (sleep 3; tail -c +65537)'
  assert.match(
    execFileSync('sh', ['-c', line, MESH], { encoding: 'utf8', env: cleanEnv({ MESH_WARM: '0' }) }),
    /^mesh \d/,
  )
})
