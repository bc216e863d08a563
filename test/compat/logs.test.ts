/** The search for old logs names a worker of the last release, and finds that worker's logs after its upgrade. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { LogLocation } from '../../src/wire/logs/log-messages.ts'
import { openMesh } from '../e2e/meshes.ts'
import { releasedPrograms } from './released.ts'

const GRAPH = `mesh = 1
[derivation.talk]
builder = "/bin/sh"
args = ["-c", "echo old; echo > $out"]
sealed = false
`

test('compat: logs of the last release are searched', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const options = { name: 'w1', role: 'worker', parents: [root], args: ['--isolation', 'host'] }
  const old = await mesh.start({ ...options, programs: await releasedPrograms() })
  const desk = mesh.desk(root)
  await desk.untilReady('w1')
  desk.write('graph.mesh.toml', GRAPH)
  assert.equal((await desk.mesh('submit', 'graph.mesh.toml')).code, 0)
  assert.match((await desk.mesh('logs', 'other')).stderr, /of an older version: w1/)
  assert.equal((await desk.mesh('logs', 'talk')).stdout, 'old\n')

  await old.stop()
  await mesh.start(options)
  await desk.untilReady('w1')
  // The scheduler does not resolve REQUEST/NAME, so this route asks the workers.
  const { id, request } = await desk.job('talk')
  const found = await desk.ask(LogLocation, `/api/jobs/${request}%2Ftalk/log-target`)
  assert.deepEqual([found?.kept?.job, found?.kept?.node], [id, 'w1'])
})
