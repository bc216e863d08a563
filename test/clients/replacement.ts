/** The cache outlives every node of a mesh without a bucket. */
import { test } from 'node:test'
import { openMesh } from '../e2e/meshes.ts'
import { startEtcd } from '../support/etcd.ts'
import { Farm, LACKS_TOOLS } from './farm.ts'

test(
  'replacement: make, Bazel and Nix get only hits after every node was replaced',
  { skip: LACKS_TOOLS },
  async (t) => {
    await using mesh = await openMesh(t)
    await using etcd = await startEtcd(mesh.directory)
    const farm = new Farm(mesh)
    await farm.start(etcd.urls)
    const first = await farm.build()
    t.diagnostic(
      `executed at first: ${JSON.stringify(first.executed)}; local compiles: ${first.outputs['local compiles']}`,
    )
    for (const node of [...farm.nodes.keys()].toReversed()) await farm.replace(node)
    await farm.assertOnlyHits(first)
  },
)
