/** Tests secrets on a root that is also the worker. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { MESH } from '../support/programs.ts'
import { openMesh } from './meshes.ts'

const GRAPH = `mesh = 1
[derivation.a]
builder = "/bin/sh"
args = ["-c", 'wc -c < $CREDENTIALS_DIRECTORY/fresh > $out']
run.credentials = ["fresh"]
`

test(
  'secrets: a build can use a secret as soon as it is set',
  { timeout: 60_000 },
  async (context) => {
    await using mesh = await openMesh(context)
    const desk = mesh.desk(await mesh.start({ name: 'alone', role: 'root,worker,store' }))
    await desk.untilReady('alone')
    desk.write('secret', 'of-the-test\n')
    const set = await run(
      '/bin/sh',
      ['-c', '"$0" "$@" < secret', MESH, 'secret', 'set', 'fresh', '--tag', 'release'],
      { cwd: desk.directory, env: desk.env },
    )
    assert.equal(set.code, 0, set.stderr)
    const built = await desk.mesh('submit', '--no-wait', desk.write('graph.mesh.toml', GRAPH))
    assert.equal(built.code, 0, built.stderr)
    assert.equal(desk.read('result/a').trim(), '11')
  },
)
