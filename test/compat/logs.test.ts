/** The search for old logs finds those of a worker of the last release, before and after its upgrade. */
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
  const { id, request } = await desk.job('talk')
  const assertFound = async (): Promise<void> => {
    // The scheduler does not resolve REQUEST/NAME, so this route asks the workers.
    const found = await desk.ask(LogLocation, `/api/jobs/${request}%2Ftalk/log-target`)
    assert.deepEqual([found?.kept?.job, found?.kept?.node], [id, 'w1'])
    assert.equal((await desk.mesh('logs', 'talk')).stdout, 'old\n')
  }
  await assertFound()

  await old.stop()
  await mesh.start(options)
  await desk.untilReady('w1')
  await assertFound()
})
