/** Exit code 0 means that the user has the whole result, with this version's client and with released ones. */
import assert from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lastJson } from '../../scripts/cluster.ts'
import { openMesh, submitted } from './meshes.ts'

const shell = (script: string, more = {}) => ({
  builder: '/bin/sh',
  args: ['-c', script],
  sealed: false,
  ...more,
})
const says = (text: string) => shell(`echo ${text} >$out`)
const BROKEN = shell('exit 3')

test('partial results', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const desk = mesh.desk(node)
  await desk.untilReady('one')
  const submit = (derivation: object, ...args: string[]) => {
    desk.write('g.json', JSON.stringify({ mesh: 1, derivation }))
    return desk.mesh('submit', 'g.json', '--keep-going', ...args)
  }
  const list = (path: string): string[] =>
    readdirSync(join(desk.directory, path)).filter((name) => !name.startsWith('.'))

  await t.test('an earlier output is removed or named, and what the user wrote stays', async () => {
    await submit({ lib: says('1'), app: says('1'), edited: says('1'), other: says('1') })
    desk.write('result/edited', 'mine')
    desk.write('result/notes', 'mine')
    const none = submitted(await submit({ app: BROKEN }, '--json'))
    assert.deepEqual(none.stale?.toSorted(), ['app', 'edited', 'lib', 'other'])
    const { code, stderr } = await submit({ lib: says('2'), app: BROKEN, edited: BROKEN })
    assert.deepEqual([code, list('result')], [1, ['edited', 'lib', 'notes', 'other']], stderr)
    assert.match(stderr, /removed +result\/app: .*\n +stale +result\/edited, result\/other: /)
    desk.write('result/app', '1\n')
    assert.equal((await desk.mesh('wait', 'g.json', '-o', 'result')).code, 1)
    assert.deepEqual(
      ['app', 'edited', 'lib'].map((name) => desk.read(`result/${name}`)),
      ['1\n', 'mine', '2\n'],
    )
  })

  await t.test('get and mirror export exit with 1 for a partial result', async () => {
    const { request } = submitted(
      await submit({ lib: says('2'), app: BROKEN }, '--json', '-o', 'two'),
    )
    const got = await desk.mesh('get', request, '-o', 'got', '--json')
    assert.deepEqual([got.code, list('got')], [1, ['lib']])
    assert.partialDeepStrictEqual(lastJson(got), { state: 'failed', unbuilt: ['app'] })
    assert.equal((await desk.mesh('mirror', 'export', 'mirror', request)).code, 1)
  })

  await t.test('no client takes an incomplete output for whole', async () => {
    const all = { ...says('all'), inputs: { bad: { output: 'bad', optional: true } } }
    const { request } = submitted(await submit({ bad: BROKEN, all }, '--json'))
    assert.equal((await desk.mesh('get', request, '-o', 'all')).code, 1)
    assert.equal(desk.read('all'), 'all\n')
  })

  await t.test('a cancelled job withholds only its dependents', async () => {
    const slow = shell('exec sleep 600', { inputs: { quick: { output: 'quick' } } })
    const late = { ...says('late'), inputs: { slow: { output: 'slow' } } }
    const graph = { quick: says('quick'), slow, late }
    const id = (await submit(graph, '--detach', '-A', 'quick', '-A', 'late')).stdout.trim()
    await desk.untilJob('slow', 'building')
    assert.deepEqual(
      [(await desk.mesh('get', id, '-o', 'early')).code, list('early')],
      [1, ['quick']],
    )
    await desk.mesh('cancel', `${id}/slow`)
    const { code, stderr } = await desk.mesh('wait', id, '-o', 'rest')
    assert.deepEqual([code, list('rest')], [1, ['quick']])
    assert.match(stderr, /^ {2}cancelled +slow, late$/m)
  })
})
