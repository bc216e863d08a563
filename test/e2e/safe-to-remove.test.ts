/** A node is called safe to remove only if its data has verified copies elsewhere. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { startEtcd } from '../support/etcd.ts'
import { lacks } from '../support/needs.ts'
import { rotAt } from '../support/rot.ts'
import { startS3Server } from '../support/s3-server.ts'
import { succeed, untilLoaded } from './bucket/bucket-mesh.ts'
import { order, send, untilCache } from './caches/cache-client.ts'
import { checked, retire, retireSafely } from './departures.ts'
import { openMesh, type Desk } from './meshes.ts'
import { SeveralRoots, untilRoots } from './roots/several-roots.ts'

const TEXT = 'the only release'

function put(desk: Desk): Promise<string> {
  desk.write('file', TEXT)
  return succeed(desk, 'put', 'file')
}

async function assertGets(desk: Desk, cid: string): Promise<void> {
  await succeed(desk, 'get', cid, '-o', 'got')
  assert.equal(desk.read('got'), TEXT)
}

test('safe to remove: a damaged copy does not count, and a hand-over replaces it', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const desk = mesh.desk(root)
  const store = { role: 'store', parents: [root] }
  const a = await mesh.start({ ...store, name: 'a', isProcess: true })
  const b = await mesh.start({ ...store, name: 'b' })
  await desk.untilReady('a', 'b')
  const cid = await put(mesh.desk(a))
  assert((await checked(desk, 'a', '--hand-over')).isSafe)

  rotAt(b, Buffer.from(TEXT))
  const { isSafe, blobs } = await checked(desk, 'a')
  assert.deepEqual([isSafe, blobs], [false, 1])
  assert((await checked(desk, 'a', '--hand-over')).isSafe)

  await b.stop()
  rotAt(b, Buffer.from(TEXT))
  const restarted = await mesh.start({ ...store, name: 'b' })
  await desk.untilReady('b')
  await retireSafely(a)
  await assertGets(mesh.desk(restarted), cid)
})

test('safe to remove: a worker that cannot reach the root does not report a finished hand-over', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const options = { name: 'w', role: 'worker', parents: [root] }
  const worker = await mesh.start(options)
  await mesh.desk(root).untilReady('w')
  await succeed(mesh.desk(worker), 'run', '--cache', '--', 'echo', TEXT)
  await worker.stop()
  await root.stop()
  // After a restart, only the root can tell the worker which of its blobs are outputs.
  const last = await retire(await mesh.start({ ...options, isProcess: true }))
  assert.match(last, /the root was not reached.*data was not handed over/)
})

test(
  'safe to remove: a standby root that has blobs from its time as the leader is not',
  { skip: lacks('etcd', 'etcdctl') },
  async (t) => {
    await using mesh = await openMesh(t)
    await using etcd = await startEtcd(mesh.directory)
    const roots = new SeveralRoots(mesh)
    const first = await roots.start('r1', '--etcd', etcd.urls.join())
    const [atFirst, atSecond] = [mesh.desk(first), mesh.desk(await roots.add('r2'))]
    await untilRoots(atFirst, 'r1:leader', 'r2:standby')
    assert((await checked(atFirst, 'r2')).isSafe)
    await succeed(atFirst, 'pin', await put(atFirst))
    await succeed(atFirst, 'root', 'move', 'r2')
    await roots.leader('r1')
    await untilRoots(atFirst, 'r1:standby', 'r2:leader')
    const { isSafe, problems } = await checked(atSecond, 'r1', '--hand-over')
    assert.equal(isSafe, false)
    assert.match(problems.join(), /mesh root move r1/)
    assert.match(await retire(first), /data was not handed over/)
  },
)

test(
  'safe to remove: a cache value that was too large for the bucket is at risk',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('small')
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    await order(root, 'caches/main', {})
    const args = [...bucket.args, '--bucket-quota', '16MiB']
    const node = await mesh.start({ name: 'a', role: 'store', parents: [root], args })
    await untilLoaded(mesh.desk(node))
    await untilCache(root, 'a keeper', ({ nodes }) => nodes.some(({ name }) => name === 'a'))
    const write = { socketPath: node.file.socket, method: 'PUT' }
    const value = 'x'.repeat(9 * 1024 * 1024)
    assert.equal((await send('http://mesh/cache/main/key', write, value)).status, 200)
    const { isSafe, bytes } = await checked(mesh.desk(root), 'a', '--hand-over')
    assert.deepEqual([isSafe, bytes], [false, value.length])
  },
)
