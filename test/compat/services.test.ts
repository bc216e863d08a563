/** This version opens the named caches, bucket, VM policy, backups and etcd state that releases have written. */
import assert from 'node:assert/strict'
import { globSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { succeed, untilLoaded } from '../e2e/bucket/bucket-mesh.ts'
import { CacheClient, order } from '../e2e/caches/cache-client.ts'
import { freePort, openMesh, tcp, until, type Daemon, type Mesh } from '../e2e/meshes.ts'
import { startEtcd } from '../support/etcd.ts'
import { lacks } from '../support/needs.ts'
import { MESH_NODE } from '../support/programs.ts'
import { startS3Server } from '../support/s3-server.ts'
import { releasesWith, unpackServices } from './released.ts'

async function startRoot(mesh: Mesh, from: string, ...more: readonly string[]): Promise<Daemon> {
  renameSync(join(mesh.directory, from), join(mesh.directory, 'root'))
  const args = ['--config', join(mesh.directory, 'root.toml'), ...more]
  return mesh.start({
    name: 'root',
    role: 'root',
    isProcess: true,
    listen: tcp(await freePort()),
    args,
  })
}

async function assertState(mesh: Mesh, root: Daemon, request: string): Promise<void> {
  const desk = mesh.desk(root)
  await desk.untilRequest('done', ({ id, state }) => id === request && state === 'done')
  assert.partialDeepStrictEqual(await order(root, 'caches/main'), { quotaBytes: 2 ** 30 })
  assert.match(await succeed(desk, 'image', 'ls'), /^base /m)
  const members = await succeed(desk, 'members')
  for (const name of ['pr-1', 's1']) assert.match(members, new RegExp(`^${name} `, 'm'))
}

/** Starts the store node, which has to serve the cache without the entry that was cleared. */
async function startStore(mesh: Mesh, root: Daemon, token: string, args: readonly string[] = []) {
  const store = await mesh.start({ name: 's1', parents: [root], args: ['--endpoint', ...args] })
  const cache = new CacheClient(store.file.http, { token })
  assert.equal(await cache.untilHit('key'), 'value')
  assert.equal(await cache.get('poison'), 404)
  return store
}

for (const release of releasesWith('services')) {
  test(`compat: a member still enforces the VM policy of ${release} without its root`, async (t) => {
    await using mesh = await openMesh(t)
    unpackServices(release, mesh.directory)
    const desk = mesh.desk(await mesh.start({ name: 'pr-1', cpus: 1 }))
    desk.start('submit', join(mesh.directory, 'graph.mesh.toml'))
    const waiting = until('the job to wait for a virtual machine', async () => {
      const { stdout, stderr } = await desk.mesh('why', 'saved')
      return /isolation vm/.test(stdout + stderr) || undefined
    })
    await mesh.advanceUntil(waiting)
  })

  test(
    `compat: the bucket of ${release} is read with its old index, and by an empty node`,
    { skip: lacks('an S3 server') },
    async (t) => {
      await using server = await startS3Server()
      await using bucket = await server.createBucket('released')
      await using mesh = await openMesh(t)
      const told = unpackServices(release, mesh.directory)
      const cwd = join(mesh.directory, 'bucket')
      for (const key of globSync('*/*', { cwd }))
        await bucket.objects.put(key, [readFileSync(join(cwd, key))], t.signal)
      const root = await startRoot(mesh, 'root-alone')
      await assertState(mesh, root, told.built.request)
      for (const lost of [['store'], ['store', 'bucket', 'caches']]) {
        for (const part of lost) rmSync(join(mesh.directory, 's1', part), { recursive: true })
        const store = await startStore(mesh, root, told.token, bucket.args)
        const desk = mesh.desk(store)
        assert.partialDeepStrictEqual(await untilLoaded(desk), { pins: 1, images: 1 })
        await desk.untilReady('s1')
        const wanted = { pin: told.pinned, image: told.image, output: told.built.request }
        for (const [name, id] of Object.entries(wanted)) await succeed(desk, 'get', id, '-o', name)
        assert.deepEqual(
          ['pin/file', 'image/file', 'output'].map((path) => desk.read(path)),
          ['pinned text', 'of the image', 'in the bucket\n'],
        )
        await store.stop()
      }
    },
  )

  for (const kind of ['plain', 'encrypted'])
    test(`compat: the ${kind} backup of ${release} is restored`, async (t) => {
      await using mesh = await openMesh(t)
      const { built } = unpackServices(release, mesh.directory)
      const key = kind === 'plain' ? [] : ['--passphrase-file', 'passphrase']
      const args = ['restore', `${kind}.backup`, '--data', 'restored', ...key]
      const { code, stderr } = await run(MESH_NODE, args, { cwd: mesh.directory })
      assert.equal(code, 0, stderr)
      await assertState(mesh, await startRoot(mesh, 'restored'), built.request)
    })

  test(
    `compat: the etcd state and the cache index of ${release} open`,
    { skip: lacks('etcd', 'etcdctl') },
    async (t) => {
      await using mesh = await openMesh(t)
      const { built, token } = unpackServices(release, mesh.directory)
      const peer = `http://127.0.0.1:${await freePort()}`
      const member = [
        '--name=m0',
        `--initial-cluster=m0=${peer}`,
        `--initial-advertise-peer-urls=${peer}`,
      ]
      const args = ['snapshot', 'restore', 'etcd.snapshot', '--data-dir=etcd-0', ...member]
      const { code, stderr } = await run('etcdctl', args, { cwd: mesh.directory })
      assert.equal(code, 0, stderr)
      await using etcd = await startEtcd(mesh.directory, { count: 1 })
      const root = await startRoot(mesh, 'root-in-etcd', '--etcd', etcd.urls.join())
      await assertState(mesh, root, built.request)
      assert.partialDeepStrictEqual(await order(root, 'caches/later'), { name: 'later' })
      await startStore(mesh, root, token)
      await root.stop()
    },
  )
}
