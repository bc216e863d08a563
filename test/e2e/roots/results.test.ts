/** Tests that the action cache survives a leader change, fail-over and restore. Random outputs reveal rebuilds. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../../scripts/cluster.ts'
import { startEtcd } from '../../support/etcd.ts'
import { lacks } from '../../support/needs.ts'
import { MESH_NODE } from '../../support/programs.ts'
import { startS3Server } from '../../support/s3-server.ts'
import { throwAway, untilSaved } from '../bucket/bucket-mesh.ts'
import { lastBuild, outcomesOf, succeeds } from '../compiles.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, until, type Desk } from '../meshes.ts'
import { printed, SeveralRoots, untilRoots } from './several-roots.ts'

const draw = (desk: Desk, name: string, ...flags: string[]) =>
  printed(
    desk,
    'run',
    '--cache',
    ...flags,
    '--',
    'sh',
    '-c',
    `echo ${name}; od -N16 -x /dev/urandom`,
  )

test(
  'results: a new leader has all cached results, and a replaced result stays replaced when the old leader returns',
  { skip: lacks('etcd') },
  async (t) => {
    await using mesh = await openMesh(t)
    await using etcd = await startEtcd(mesh.directory, { count: 1 })
    const roots = new SeveralRoots(mesh)
    const args = ['--etcd', etcd.urls.join(), '--etcd-lease', '6s']
    await roots.start('r1', ...args)
    await roots.add('r2', ...args)
    await joinRoot(mesh, await roots.leader(), { name: 'w1', role: 'worker,store,operator' })
    const desk = mesh.desk(await mesh.start({ name: 'w1', listen: 'none' }))
    await untilRoots(desk, 'r1:leader', 'r2:standby')
    const [kept, old] = [await draw(desk, 'kept'), await draw(desk, 'replaced')]

    await printed(desk, 'root', 'move', 'r2')
    await untilRoots(desk, 'r1:standby', 'r2:leader')
    assert.deepEqual([await draw(desk, 'kept'), await draw(desk, 'replaced')], [kept, old])
    const replaced = await draw(desk, 'replaced', '--no-cache')
    assert.notEqual(replaced, old)

    await roots.kill('r2')
    await roots.leader()
    await desk.untilReady('w1')
    assert.deepEqual([await draw(desk, 'replaced'), await draw(desk, 'kept')], [replaced, kept])
  },
)

test(
  'results: a backup plus the bucket restore all cached results, including those newer than the backup',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('results')
    await using mesh = await openMesh(t)
    const start = async (name: string) => {
      const root = await mesh.start({ name: 'root', role: 'root', isProcess: true })
      const store = await mesh.start({
        name,
        role: 'worker,store',
        parents: [root],
        isProcess: true,
        args: bucket.args,
      })
      const desk = mesh.desk(root)
      await desk.untilReady(name)
      return { root, store, desk }
    }
    const { root, store, desk } = await start('first')
    await printed(desk, 'backup', 'file')
    const drawn = await draw(desk, 'late')
    await untilSaved(desk)
    await store.stop()
    await throwAway(root, store)
    const restored = await run(MESH_NODE, ['restore', '--data', root.directory, 'file'], {
      cwd: desk.directory,
    })
    assert.equal(restored.code, 0, restored.stderr)
    assert.equal(await draw((await start('second')).desk, 'late'), drawn)
  },
)

test(
  'results: while the root is offline, mesh cc gets its hits from a keeper',
  { skip: lacks('gcc') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const ci = mesh.desk(
      await mesh.start({ name: 'w1', role: 'worker,store,client', parents: [root] }),
    )
    await ci.untilReady('w1')
    const compile = (desk: Desk, text: string) =>
      succeeds(desk, `echo '${text}' > a.c && mesh cc gcc -c a.c && sha256sum a.o`)
    const built = await compile(ci, 'int a = 1;')
    const dev = await mesh.start({ name: 'dev', role: 'client', listen: 'none', parents: [root] })
    await until(
      'the catalog',
      async () => existsSync(join(dev.directory, 'caches/catalog')) || undefined,
    )
    await root.stop()
    const desk = mesh.desk(dev)
    assert.deepEqual(await compile(desk, 'int a = 1;'), built)
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { remoteHit: 1 })
    assert.notEqual((await compile(desk, 'int a = 2;')).stdout, built.stdout)
  },
)
