/** Tests fetching data from another machine in a mesh without a store node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openMesh } from './meshes.ts'

const GRAPH = `mesh = 1
[derivation.loud]
builder = "/bin/sh"
args = ["-c", "echo a word; echo made > $out"]
sealed = false
[derivation.silent]
builder = "/bin/sh"
args = ["-c", ": > $out"]
sealed = false
`

test('no store: images, logs and outputs are fetched from the machine that has them while it is online', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const ann = mesh.desk(await mesh.start({ name: 'ann', role: 'client', parents: [root] }))
  const ben = mesh.desk(await mesh.start({ name: 'ben', role: 'client', parents: [root] }))
  const w1 = await mesh.start({ name: 'w1', role: 'worker', parents: [root] })
  const [worker] = await ben.untilReady('w1')

  // An unnamed image can be found only by its CID.
  const captured = await ann.mesh('image', 'capture', 'sh')
  assert.equal(captured.code, 0, captured.stderr)
  const listed = await ben.mesh('ls', captured.stdout.trim())
  assert.equal(listed.code, 0, listed.stderr)
  const named = await ann.mesh('image', 'capture', 'sh', 'cat', '--name', 'tools')
  assert.match(named.stderr, /no store node has it yet: .*; until then it is on ann alone/)
  if (worker?.environments.some(({ isolation }) => isolation === 'image') === true) {
    const ran = await ben.mesh('run', '--image', 'tools', '--', 'sh', '-c', 'echo inside')
    assert.deepEqual([ran.code, ran.stdout], [0, 'inside\n'], ran.stderr)
  }

  const printing = ['run', '--cache', '--unsealed', '--', 'sh', '-c', 'echo printed']
  const writing = [
    'run',
    '--cache',
    '--unsealed',
    '-o',
    'file',
    '--',
    'sh',
    '-c',
    'echo written > file',
  ]
  for (const command of [printing, writing])
    assert.equal((await mesh.desk(w1).mesh(...command)).code, 0)
  const failed = await ann.mesh('run', '--unsealed', '--', 'sh', '-c', 'echo the reason; exit 3')
  assert.equal(failed.code, 3, failed.stderr)
  const submitted = await ann.mesh('submit', '-d', ann.write('g.mesh.toml', GRAPH))
  assert.equal(submitted.code, 0, submitted.stderr)
  const id = submitted.stdout.trim()
  assert.equal((await ben.mesh('wait', id)).code, 0)
  await w1.stop()
  const [loud, silent, got] = await Promise.all([
    ben.mesh('logs', `${id}/loud`),
    ben.mesh('logs', `${id}/silent`),
    ben.mesh('get', id, '-o', 'got'),
  ])
  assert.match(
    loud.stdout,
    /^mesh: the log cannot be read: the node that ran it is not connected; no source gave \w+ \(\d+ bytes\), w1: .*; attempt 1 on w1: done\n$/,
  )
  const failure = await ben.mesh('logs', 'run-sh')
  assert.match(
    failure.stdout,
    /^mesh: the log cannot be read: .*\nmesh: its last lines:\n.*the reason$/m,
  )
  assert.deepEqual([silent.code, silent.stdout], [0, ''])
  assert.equal(got.code, 75, got.stderr)
  assert.match(got.stderr, new RegExp(`rebuild it if no node has it: mesh wait ${id} -o DIR`))

  // A cache hit whose log or output no node has is a miss.
  await mesh.start({ name: 'w2', role: 'worker', parents: [root] })
  await ben.untilReady('w2')
  const [printed, written] = await Promise.all([ben.mesh(...printing), ben.mesh(...writing)])
  assert.deepEqual([printed.code, printed.stdout], [0, 'printed\n'], printed.stderr)
  assert.equal(written.code, 0, written.stderr)
  assert.equal(ben.read('file'), 'written\n')
})
