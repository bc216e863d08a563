/** Tests the policy that confines jobs to VMs. No worker here supports VMs, so a confined job matches no node. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../../scripts/cluster.ts'
import { MESH_NODE } from '../../support/programs.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, until, type Desk } from '../meshes.ts'
import { built, graphAt, scripted } from './guests.ts'

const JOB = scripted('a', 'true > $out', 'sealed = false')

async function assertConfined(desk: Desk): Promise<void> {
  const { code, stderr } = await desk.mesh('submit', graphAt(desk, JOB), '--no-wait')
  assert.match(stderr, /isolation vm asked, no vm: it was started without --vm/)
  assert.equal(code, 4)
}

test('vm policy: members are confined to VMs by name or tag, even while the root is offline', async (t) => {
  await using mesh = await openMesh(t)
  const config = join(mesh.directory, 'root.toml')
  writeFileSync(config, '[trust]\nvm-members = ["pr-*"]\nvm-tags = ["guest"]\n')
  const root = await mesh.start({
    name: 'root',
    role: 'root,worker',
    cpus: 1,
    isProcess: true,
    args: ['--config', config],
  })
  await joinRoot(mesh, root, { name: 'ann', role: 'client' })
  await joinRoot(mesh, root, { name: 'pr-1', role: 'client,worker' })
  const token = await mesh
    .desk(root)
    .mesh('token', 'create', '-q', '--role', 'client', '--tag', 'guest')
  await run(MESH_NODE, [
    'join',
    '--data',
    join(mesh.directory, 'bob'),
    '--name',
    'bob',
    token.stdout.trim(),
  ])
  const deskOf = async (name: string) => mesh.desk(await mesh.start({ name, cpus: 1 }))
  const [ann, bob, stranger] = await Promise.all([deskOf('ann'), deskOf('bob'), deskOf('pr-1')])
  await mesh.desk(root).untilReady('root', 'ann', 'bob', 'pr-1')
  await built(ann, JOB)
  await assertConfined(bob)
  await assertConfined(stranger)

  writeFileSync(config, '[trust]\nvm-members = ["pr-*"]\n')
  assert.equal((await run(MESH_NODE, ['reload', '--data', root.directory])).code, 0)
  await built(bob, JOB)

  // A node that has lost its root coordinates what it can build itself.
  await root.kill()
  stranger.start('submit', graphAt(stranger, JOB))
  await until('the node to coordinate the request', async () => {
    const { stdout, stderr } = await stranger.mesh('why', 'a')
    return /isolation vm/.test(stdout + stderr) || undefined
  })
})
