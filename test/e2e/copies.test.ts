/** Tests copied data directories, which give two machines the same node identity. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { Status } from '../../src/wire/api/api.ts'
import { MESH_NODE } from '../support/programs.ts'
import { openMesh, until } from './meshes.ts'

test('copies: of two machines with the same identity, one keeps running and the other gets a helpful error', async (t) => {
  await using mesh = await openMesh(t)
  const at = (name: string): string => join(mesh.directory, name)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const desk = mesh.desk(root)
  const made = await desk.mesh('token', 'create', '--quiet', '--uses', '2')
  const token = made.stdout.trim()
  const join1 = ['join', '--data', at('w1'), '--name', 'w1', token]
  assert.equal((await run(MESH_NODE, join1)).code, 0)
  const copy = (from: string, to: string): void =>
    assert.equal(spawnSync('cp', ['-a', at(from), at(to)]).status, 0)
  copy('w1', 'w1-copy')

  await t.test(
    'copies: a connected worker keeps its jobs when a clone with its identity starts',
    async () => {
      const options = { listen: 'none', args: ['--isolation', 'host'] } as const
      await mesh.start({ name: 'w1', ...options })
      await desk.untilReady('w1')
      const building = desk.follow('run', '--unsealed', '--', 'sleep', '5')
      await desk.untilJob('run-sleep', 'building')
      const other = await mesh.start({ name: 'w1-copy', ...options })
      const seen = await until('the copy to be refused', async () => {
        const status = await mesh.desk(other).ask(Status, '/api/status')
        return status?.parents.find(({ code }) => code === 'MESH0115')
      })
      assert.match(
        seen.error ?? '',
        /two machines use the identity of w1: \S+:\S+\/w1 \(127.0.0.1\) is connected, \S+:\S+\/w1-copy \(127.0.0.1\) is refused$/,
      )
      assert.equal((await building.ended).code, 0, building.output.stderr)
      const [job] = await desk.jobs()
      assert.equal(job?.attempts.length, 1)
      await other.stop()
      const anew = ['join', '--data', at('w1-copy'), '--name', 'w2', '--new-key', token]
      assert.equal((await run(MESH_NODE, anew)).code, 0)
      await mesh.start({ name: 'w1-copy', ...options })
      await desk.untilReady('w1', 'w2')
    },
  )

  await t.test('copies: a copy of a root refuses to start while the original runs', async () => {
    copy('root', 'root-copy')
    const start = ['--data', at('root-copy'), '--listen', '127.0.0.1:0', '--http', 'none']
    const refused = await run(MESH_NODE, start)
    assert.equal(refused.code, 77)
    assert.match(refused.stderr, /MESH0115.*a root with the identity of this one runs already/)
    await root.stop()
    await mesh.start({ name: 'root-copy', role: 'root' })
  })
})
