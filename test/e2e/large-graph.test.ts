/** Graphs that are too large for one message, and graphs with failures, from the user's side. */
import assert from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { freePort, openMesh, submitted, tcp } from './meshes.ts'

const shell = (script: string, more = {}) => ({ builder: '/bin/sh', args: ['-c', script], ...more })
const optional = (...names: string[]) =>
  Object.fromEntries(names.map((name) => [`${name}.part`, { output: name, optional: true }]))

const WITH_FAILURE = {
  good: shell('echo good >$out'),
  bad: shell('echo it broke; exit 3'),
  dependent: shell('cp $bad $out', { inputs: { bad: { output: 'bad' } } }),
  all: shell('{ cat *.part; echo lacks $MESH_MISSING_INPUTS; } >$out', {
    inputs: { ...optional('good', 'dependent'), bad: { output: 'bad', optional: true } },
    env: { MESH_NOTE_WITHOUT_bad: 'has a gap' },
  }),
}
/** These take 14 MB, and are two jobs. */
const padding = Object.fromEntries(
  Array.from({ length: 140 }, (_, at) => [
    `pad${at}`,
    shell(`echo ${at % 2} >$out`, { env: { PADDING: 'x'.repeat(100_000) } }),
  ]),
)
const SMALL = JSON.stringify({ mesh: 1, derivation: WITH_FAILURE })
const LARGE = JSON.stringify({ mesh: 1, derivation: { ...padding, ...WITH_FAILURE } })

test('small graphs on one node', { skip: lacks('cc') }, async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  await mesh.desk(node).untilReady('one')

  await t.test('keep-going: the user gets what was built, and the names of the rest', async () => {
    const desk = mesh.desk(node)
    desk.write('g.json', SMALL)
    const { code, stderr } = await desk.mesh('submit', 'g.json', '--keep-going')
    assert.deepEqual([code, desk.read('result/all')], [1, 'good\nlacks 2\n'], stderr)
    assert.match(stderr, /^ {2}failed +bad\n {2}cancelled +dependent\n {2}incomplete all: /m)
    assert.match(stderr, /^ {2}note +has a gap: all$/m)
    const got = await desk.mesh('get', 'g.json', '-o', 'got')
    assert.deepEqual([got.code, /all is incomplete/.test(got.stderr)], [1, true])
  })

  await t.test('inputs: a placed one has any name that a tree can hold', async () => {
    const desk = mesh.desk(node)
    const placed = ['out', '--', '-n', '~', 'ü ö', 'a\nb', '$(x) "\'`*\\', 'x'.repeat(255)]
    const inputs = {
      ...Object.fromEntries(
        placed.map((name, at) => [name, { path: 'text', placed: true, writable: at === 5 }]),
      ),
      'a_1~rc1.dsc': { path: 'text' },
    }
    desk.write('text', 'text\n')
    const list = shell(
      'for name in *; do grep -q text "./$name" && printf "%s/" "$name"; done >$out',
      { inputs },
    )
    desk.write('g.json', JSON.stringify({ mesh: 1, derivation: { list } }))
    const { code, stderr } = await desk.mesh('submit', 'g.json')
    assert.equal(code, 0, stderr)
    assert.deepEqual(
      desk.read('result/list').split('/').slice(0, -1).toSorted(),
      Object.keys(inputs).toSorted(),
    )
  })
})

test(
  'large graph: it is one request, which outlives its client and its root',
  { skip: lacks('cc') },
  async (t) => {
    await using mesh = await openMesh(t)
    const options = { name: 'root', role: 'root', listen: tcp(await freePort()), isProcess: true }
    const root = await mesh.start(options)
    const desk = mesh.desk(await mesh.start({ name: 'dev', role: 'client,store', parents: [root] }))
    await desk.untilReady('dev')
    desk.write('g.json', LARGE)
    const sent = await desk.mesh('submit', 'g.json', '--keep-going', '--detach')
    assert.equal(sent.code, 0, sent.stderr)
    await root.kill()
    await mesh.start({ name: 'w', role: 'worker', parents: [await mesh.start(options)] })
    await desk.untilReady('w')
    const ended = await desk.mesh('wait', sent.stdout.trim(), '-o', 'result', '--json')
    assert.equal(ended.code, 1, ended.stderr)
    const { cancelled, incomplete, notes, jobs } = submitted(ended)
    assert.deepEqual(
      [cancelled, incomplete, notes, jobs.built + jobs.cached],
      [['dependent'], ['all'], ['has a gap: all'], 142],
    )
    assert.deepEqual(
      [desk.read('result/all'), desk.read('result/pad139')],
      ['good\nlacks 2\n', '1\n'],
    )
    await desk.mesh('get', sent.stdout.trim(), '-o', 'got')
    assert.equal(readdirSync(join(desk.directory, 'got')).length, 141)
  },
)
