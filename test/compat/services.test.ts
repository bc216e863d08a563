/** This version opens the named caches, bucket, VM policy, sets, saved sources, backups and etcd state that releases have written. */
import assert from 'node:assert/strict'
import { globSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { lastJson, run } from '../../scripts/cluster.ts'
import { Storage } from '../../src/wire/blobs/storage.ts'
import { succeed, untilLoaded } from '../e2e/bucket/bucket-mesh.ts'
import { CacheClient, order } from '../e2e/caches/cache-client.ts'
import { freePort, openMesh, tcp, until, type Daemon, type Mesh } from '../e2e/meshes.ts'
import { startEtcd } from '../support/etcd.ts'
import { lacks } from '../support/needs.ts'
import { MESH_NODE } from '../support/programs.ts'
import { startS3Server, type S3Server } from '../support/s3-server.ts'
import { releasesWith, unpackServices, type Services } from './released.ts'

let s3Server: Promise<S3Server> | undefined
after(async () => (await s3Server)?.[Symbol.asyncDispose]())

async function startRoot(mesh: Mesh, from: string, ...more: readonly string[]): Promise<Daemon> {
  renameSync(join(mesh.directory, from), join(mesh.directory, 'root'))
  const args = ['--config', join(mesh.directory, 'root.toml'), ...more]
  return mesh.start({
    name: 'root',
    role: 'root',
    listen: tcp(await freePort()),
    args,
  })
}

async function assertState(mesh: Mesh, root: Daemon, { built, set }: Services): Promise<void> {
  const desk = mesh.desk(root)
  await desk.untilRequest('done', ({ id, state }) => id === built.request && state === 'done')
  assert.partialDeepStrictEqual(await order(root, 'caches/main'), { quotaBytes: 2 ** 30 })
  assert.match(await succeed(desk, 'image', 'ls'), /^base /m)
  const members = await succeed(desk, 'members')
  for (const name of ['pr-1', 's1']) assert.match(members, new RegExp(`^${name} `, 'm'))
  if (set === undefined) return
  const history = lastJson(await desk.mesh('sets', 'history', 'nightly', 'lib', '--json'))
  const packages = lastJson(await desk.mesh('sets', 'packages', 'nightly', '--json'))
  assert.partialDeepStrictEqual({ history, packages }, set)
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
      const server = await (s3Server ??= startS3Server())
      await using bucket = await server.createBucket(`of-${release}`)
      await using mesh = await openMesh(t)
      const told = unpackServices(release, mesh.directory)
      const cwd = join(mesh.directory, 'bucket')
      for (const key of globSync('*/*', { cwd }))
        await bucket.objects.put(key, [readFileSync(join(cwd, key))], t.signal)
      const root = await startRoot(mesh, 'root-alone')
      await assertState(mesh, root, told)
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

  test(`compat: the saved sources of ${release}, if any, stay without a root and are built`, async (t) => {
    await using mesh = await openMesh(t)
    const { waiting } = unpackServices(release, mesh.directory)
    if (waiting === undefined) return
    // The hold ends a month after it was saved.
    const path = join(mesh.directory, 's1/store/sources.json')
    writeFileSync(path, readFileSync(path, 'utf8').replace(/(?<="atWall":)\d+/, String(Date.now())))
    const alone = await mesh.start({ name: 's1' })
    const storage = await mesh.desk(alone).ask(Storage, '/api/storage')
    assert.equal(storage?.holders?.requests?.count, 1)
    await alone.stop()

    const root = await startRoot(mesh, 'root-alone')
    await mesh.start({ name: 's1', parents: [root] })
    const args = ['--isolation', 'host', '--feature', 'gate']
    await mesh.start({ name: 'w1', role: 'worker', parents: [root], args })
    const desk = mesh.desk(root)
    await mesh.advanceUntil(succeed(desk, 'wait', waiting, '-o', 'result'))
    assert.equal(desk.read('result/waiting'), 'only the store has this source\n')
  })

  for (const kind of ['plain', 'encrypted'])
    test(`compat: the ${kind} backup of ${release} is restored`, async (t) => {
      await using mesh = await openMesh(t)
      const told = unpackServices(release, mesh.directory)
      const key = kind === 'plain' ? [] : ['--passphrase-file', 'passphrase']
      const args = ['restore', `${kind}.backup`, '--data', 'restored', ...key]
      const { code, stderr } = await run(MESH_NODE, args, { cwd: mesh.directory })
      assert.equal(code, 0, stderr)
      await assertState(mesh, await startRoot(mesh, 'restored'), told)
    })

  test(
    `compat: the etcd state and the cache index of ${release} open`,
    { skip: lacks('etcd', 'etcdctl') },
    async (t) => {
      await using mesh = await openMesh(t)
      const told = unpackServices(release, mesh.directory)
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
      await assertState(mesh, root, told)
      assert.partialDeepStrictEqual(await order(root, 'caches/later'), { name: 'later' })
      await startStore(mesh, root, told.token)
      await root.stop()
    },
  )
}
