/** Tests the network paths by which direct jobs reach a worker, with real daemons. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openJobClient } from './job-client.ts'
import { openMesh } from './meshes.ts'

test('direct: a worker that does not listen gets jobs by dialling back, through a store node, and from local users', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const hidden = { listen: 'none', parents: [root] }
  const nodes = await Promise.all([
    mesh.start({ name: 'desk', role: 'client', parents: [root] }),
    mesh.start({ name: 'laptop', role: 'client', ...hidden }),
    mesh.start({
      name: 'w1',
      role: 'worker,client',
      cpus: 1,
      args: ['--isolation', 'host'],
      ...hidden,
    }),
  ])
  await mesh.desk(root).untilReady('desk', 'laptop', 'w1')
  for (const node of nodes) {
    await using build = await openJobClient(t, node, { name: node.name, reachesWorkers: false })
    // The second output is too large to be inlined in the response.
    for (const size of [100_000, 3_000_000]) {
      const ending = await build.run(
        `n${size}`,
        `: ${node.name}; head -c ${size * 0.75} /dev/urandom | base64 -w0 >$out`,
      )
      assert(ending.blobs !== undefined, `the job of ${node.name} took the durable path`)
      assert.equal((await build.textOf(ending)).length, size)
    }
  }
})
