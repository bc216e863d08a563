/** Nodes that get SIGTERM and are then deleted lose nothing, or name the data that is lost. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { startEtcd } from '../support/etcd.ts'
import { lacks } from '../support/needs.ts'
import { keysIn, startS3Server } from '../support/s3-server.ts'
import { succeed, throwAway, untilLoaded, untilSaved } from './bucket/bucket-mesh.ts'
import {
  CacheClient,
  makeToken,
  order,
  send,
  untilCache,
  untilReplicas,
} from './caches/cache-client.ts'
import { checked, retire, retireSafely } from './departures.ts'
import { joinRoot } from './join-root.ts'
import { openMesh, until, type Daemon, type Desk, type Mesh } from './meshes.ts'
import { SeveralRoots } from './roots/several-roots.ts'

const KEYS = Array.from({ length: 10 }, (_, at) => `key${at}`)
const RANDOM = ['run', '--cache', '--', 'cat', '/proc/sys/kernel/random/uuid']

const cacheCall = ({ file }: Daemon, method: string, key: string, body?: string) =>
  send(`http://mesh/cache/main/${key}`, { socketPath: file.socket, method }, body)

async function writeEntries(node: Daemon, value: string): Promise<void> {
  for (const key of KEYS) assert.equal((await cacheCall(node, 'PUT', key, value + key)).status, 200)
}

async function assertEntries(node: Daemon, value: string): Promise<void> {
  for (const key of KEYS)
    assert.equal(String((await cacheCall(node, 'GET', key)).body), value + key)
}

const untilEntries = (root: Daemon, { name }: Daemon, count: number) =>
  untilCache(root, `${count} entries at ${name}`, ({ nodes }) =>
    nodes.some((node) => node.name === name && node.entries === count),
  )

async function startStore(
  mesh: Mesh,
  root: Daemon,
  options: Parameters<Mesh['start']>[0],
): Promise<Daemon> {
  const node = await mesh.start({
    role: 'worker,store',
    parents: [root],
    isProcess: true,
    ...options,
  })
  await mesh.desk(root).untilReady(node.name)
  return node
}

async function put(desk: Desk, name: string): Promise<string> {
  desk.write(`${name}/deep/file`, name)
  return succeed(desk, 'put', name)
}

async function assertTree(desk: Desk, cid: string, name: string): Promise<void> {
  await succeed(desk, 'get', cid, '-o', `got-${name}`)
  assert.equal(desk.read(`got-${name}/deep/file`), name)
}

test('hand-over: a stopping store node passes its data to a successor, even if neither accepts connections', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const atRoot = mesh.desk(root)
  const a = await startStore(mesh, root, { name: 'a', listen: 'none' })
  const atA = mesh.desk(a)
  await order(root, 'caches/main', {})
  await untilEntries(root, a, 0)
  await writeEntries(a, 'one')
  const result = await succeed(atA, ...RANDOM)
  const [pin, loose] = [await put(atA, 'pinned'), await put(atA, 'loose')]
  await succeed(atA, 'pin', pin, '--label', 'release')
  atA.write('layer/deep/file', 'layer')
  const image = await succeed(atA, 'image', 'put', 'base', 'layer', '--system', 'any')
  const alone = await checked(atRoot, 'a')
  assert.deepEqual([alone.isSafe, alone.images, alone.pins], [false, ['base'], [pin]])
  assert.equal(alone.caches.find(({ name }) => name === 'main')?.entries, 10)
  assert.match((await checked(atRoot, 'root')).problems.join(), /only root/)
  assert.equal((await atRoot.mesh('nodes', 'check', 'nobody')).code, 5)

  const b = await startStore(mesh, root, { name: 'b', role: 'store', listen: 'none' })
  await retireSafely(a)
  assert.match((await atRoot.mesh('nodes', 'check', 'a')).stderr, /a is offline/)
  const c = await startStore(mesh, root, { name: 'c', role: 'store' })
  assert.equal((await checked(atRoot, 'b')).isSafe, false)
  assert.deepEqual((await checked(atRoot, 'b', '--hand-over')).problems, [])
  assert.equal((await checked(atRoot, 'b')).isSafe, true)
  const d = await startStore(mesh, root, { name: 'd' })
  await Promise.all([b, c].map(retireSafely))

  const atD = mesh.desk(d)
  await assertEntries(d, 'one')
  assert.equal(await succeed(atD, ...RANDOM), result)
  await assertTree(atD, pin, 'pinned')
  await assertTree(atD, loose, 'loose')
  await assertTree(atD, /baf\w+/.exec(image)?.[0] ?? image, 'layer')
  const last = await retire(d)
  for (const part of ['image base', `pin ${pin}`, '10 entries of the cache main', 'no other store'])
    assert(last.includes(part), last)
})

test(
  'hand-over: the bucket gets the last writes, and is filled again after it was emptied',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('stops')
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const atRoot = mesh.desk(root)
    await order(root, 'caches/main', {})
    const start = async (name: string, entries: number): Promise<Daemon> => {
      const node = await startStore(mesh, root, { name, args: bucket.args })
      await untilLoaded(mesh.desk(node))
      await untilEntries(root, node, entries)
      return node
    }
    const a = await start('a', 0)
    const result = await succeed(mesh.desk(a), ...RANDOM)
    await writeEntries(a, 'one')
    await retireSafely(a)

    const b = await start('b', 10)
    await assertEntries(b, 'one')
    assert.equal(await succeed(mesh.desk(b), ...RANDOM), result)
    await untilSaved(atRoot)
    for (const key of await keysIn(bucket.objects)) await bucket.objects.delete(key, t.signal)
    await until('the refill', async () => (await checked(atRoot, 'b')).isSafe || undefined)
    await untilSaved(atRoot)
    assert.equal((await cacheCall(b, 'PUT', 'late', 'word')).status, 200)
    await untilSaved(atRoot)
    await throwAway(b)

    const c = await start('c', 11)
    await assertEntries(c, 'one')
    assert.equal(await succeed(mesh.desk(c), ...RANDOM), result)
  },
)

test(
  'hand-over: a worker finds a root that was added just before the leader stopped',
  { skip: lacks('etcd', 'etcdctl') },
  async (t) => {
    await using mesh = await openMesh(t)
    await using etcd = await startEtcd(mesh.directory)
    const roots = new SeveralRoots(mesh)
    const first = await roots.start('r1', '--etcd', etcd.urls.join())
    await joinRoot(mesh, first, { name: 'w1', role: 'worker' })
    await mesh.start({ name: 'w1', listen: 'none' })
    await mesh.desk(first).untilReady('w1')
    await roots.add('r2')
    await retireSafely(first)
    await mesh.desk(await roots.leader('r1')).untilReady('w1')
  },
)

test('hand-over: a rolling update of ephemeral keepers leaves two new ones', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const desk = mesh.desk(root)
  desk.write(
    'token',
    await succeed(desk, 'token', 'create', '-q', '--ephemeral', '--uses', '4', '--role', 'store'),
  )
  const start = async (name: string): Promise<Daemon> => {
    const args = ['--name', name, '--join-token-file', join(desk.directory, 'token')]
    const node = await mesh.start({ name, isProcess: true, args })
    await desk.untilReady(name)
    return node
  }
  const [a, b] = await Promise.all([start('a'), start('b')])
  await order(root, 'caches/main', {})
  await untilReplicas(root, 'a', 'b')
  await writeEntries(root, 'one')
  await start('c')
  await retireSafely(a)
  const d = await start('d')
  await retireSafely(b)
  await untilEntries(root, d, 10)
  const { text: token } = await makeToken(root, { name: 'ci', mayWrite: false })
  for (const key of KEYS)
    assert.equal(await new CacheClient(d.file.http, { token }).get(key), `one${key}`)
  await untilCache(
    root,
    'two new keepers',
    ({ nodes, problems }) => nodes.length === 2 && problems.length === 0,
  )
})
