/** Entries of named caches across nodes that are killed, replaced or full. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { rmSync, statfsSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { finished } from 'node:stream/promises'
import { test } from 'node:test'
import { CacheChangeResponse } from '../../../src/wire/caches/caches.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, mountTmpfs, openMesh, tcp, until } from '../meshes.ts'
import { CacheClient, makeToken, order, untilCache, untilReplicas } from './cache-client.ts'

const LARGE = randomBytes(2_000_000).toString('hex')

test('caches: entries survive kill -9 of every node, the root being down, and the loss of a node', async (t) => {
  await using mesh = await openMesh(t)
  const ofRoot = { name: 'root', role: 'root', isProcess: true, listen: tcp(await freePort()) }
  let root = await mesh.start(ofRoot)
  const endpoint = async (name: string) => {
    await joinRoot(mesh, root, { name, role: 'store' })
    return { name, isProcess: true, listen: tcp(await freePort()), args: ['--endpoint'] }
  }
  const [ofA, ofB] = await Promise.all([endpoint('a'), endpoint('b')])
  let [a, b] = await Promise.all([mesh.start(ofA), mesh.start(ofB)])
  await order(root, 'caches/main', {})
  const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
  const at = ({ file }: typeof a) => new CacheClient(file.http, { token })
  await untilReplicas(root, 'a', 'b')

  assert.deepEqual([await at(a).put('small', 'one'), await at(b).put('large', LARGE)], [200, 200])
  assert.deepEqual([await at(b).untilHit('small'), await at(a).untilHit('large')], ['one', LARGE])
  await at(b).put('small', 'two')
  await until('the later write', async () => (await at(a).get('small')) === 'two' || undefined)

  await Promise.all([root.kill(), a.kill(), b.kill()])
  a = await mesh.start(ofA)
  assert.deepEqual([await at(a).get('small'), await at(a).get('large')], ['two', LARGE])
  assert.equal(await at(a).put('alone', 'without root and peer'), 200)
  const stranger = await new CacheClient(a.file.http, {
    token: `${token.slice(0, -4)}AAAA`,
  }).send('GET', 'small')
  assert.equal(stranger.status, 404, 'only the root can tell a wrong token from a new one')
  assert.match(String(stranger.headers['mesh-miss']), /cannot ask the root/)

  ;[root, b] = await Promise.all([mesh.start(ofRoot), mesh.start(ofB)])
  assert.equal(await at(b).untilHit('alone'), 'without root and peer')

  await a.kill()
  rmSync(a.directory, { recursive: true })
  assert.deepEqual(
    [await at(b).get('large'), await at(b).get('alone')],
    [LARGE, 'without root and peer'],
  )
  await untilCache(root, 'the warning', ({ problems }) =>
    /only b stores the caches/.test(problems.join()),
  )
  const c = await mesh.start(await endpoint('c'))
  await untilCache(root, 'a copy at c', ({ nodes }) =>
    nodes.some(({ name, entries }) => name === 'c' && entries === 3),
  )
  assert.equal(await at(c).untilHit('large'), LARGE)
})

test('caches: permissions, clearing and eviction apply at every node', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const roles = { a: 'store', b: 'store', laptop: 'client' }
  await Promise.all(
    Object.entries(roles).map(([name, role]) => joinRoot(mesh, root, { name, role })),
  )
  const ofB = { name: 'b', args: ['--endpoint', '--http', `127.0.0.1:${await freePort()}`] }
  const [a, b, laptop] = await Promise.all([
    mesh.start({ name: 'a', args: ['--endpoint'] }),
    mesh.start(ofB),
    mesh.start({ name: 'laptop', listen: 'none' }),
  ])
  await order(root, 'caches/main', {})
  await order(root, 'caches/small', { quotaBytes: 64 * 1024 })
  const good = await makeToken(root, { name: 'good', mayWrite: true })
  const bad = await makeToken(root, { name: 'bad', mayWrite: true })
  const reader = await makeToken(root, { name: 'reader', mayWrite: false })
  const at = ({ file }: typeof a, { text }: typeof good, cache = 'main') =>
    new CacheClient(file.http, { token: text, cache })
  await untilReplicas(root, 'a', 'b')

  await t.test(
    'a node that stores no cache index still serves its local user, and forwards cache tokens',
    async () => {
      await at(a, good).put('shared', LARGE)
      const own = new CacheClient(laptop.file.http)
      assert.equal(await own.untilHit('shared'), LARGE)
      assert.equal(await own.put('mine', 'x'), 403)
      assert.equal(await at(laptop, good).put('behind-nat', LARGE.slice(1)), 200)
      assert.equal(await at(b, reader).untilHit('behind-nat'), LARGE.slice(1))
    },
  )

  await t.test('a token reads one cache, and nothing else', async () => {
    assert.equal(await at(a, reader).put('k', 'x'), 403)
    assert.equal(await at(a, good, 'small').get('k'), 403)
    assert.equal(await new CacheClient(a.file.http).get('shared'), 401)
    assert.deepEqual(
      [
        await at(a, good).get('../../api/status'),
        await at(a, good).get('../../nix/nix-cache-info'),
      ],
      [403, 401],
    )
  })

  await t.test("clear --by removes one writer's entries", async () => {
    await at(a, bad).put('poison', 'wrong')
    await at(b, good).put('sound', 'right')
    await untilCache(root, 'both writers', ({ writers }) => writers.length === 2)
    await order(root, `cache-tokens/${bad.id}/revoke`, {})
    const { removed, unconfirmed } = CacheChangeResponse.parse(
      await order(root, 'caches/main/clear', { by: 'bad' }),
    )
    assert.deepEqual([removed, unconfirmed], [{ entries: 1, bytes: 4096, writer: 'token:bad' }, []])
    for (const node of [a, b, laptop]) {
      assert.deepEqual(
        [await at(node, reader).get('poison'), await at(node, reader).untilHit('sound')],
        [404, 'right'],
      )
      assert.equal(await at(node, bad).put('poison', 'again'), 401, node.name)
    }
  })

  await t.test('clear --by refuses a name that a token and a member share', async () => {
    await at(a, await makeToken(root, { name: 'root', mayWrite: true })).put('of-token', 't')
    assert.equal(await new CacheClient(root.file.http).put('of-member', 'm'), 200)
    const clear = (by: string) => order(root, 'caches/main/clear', { by })
    const both = async () => [
      await at(a, reader).get('of-token'),
      await at(a, reader).get('of-member'),
    ]
    await at(a, reader).untilHit('of-member')
    await assert.rejects(clear('root'), /MESH0602.*member:root or token:root/)
    assert.deepEqual(await both(), ['t', 'm'])
    await clear('member:root')
    assert.deepEqual(await both(), ['t', 404])
    await clear('token:root')
    assert.deepEqual(await both(), [404, 404])
  })

  await t.test('a restarted keeper syncs with the root before it serves', async () => {
    const stolen = await makeToken(root, { name: 'stolen', mayWrite: true })
    await at(b, stolen).put('late', 'wrong')
    await b.stop()
    await order(root, `cache-tokens/${stolen.id}/revoke`, {})
    await order(root, 'caches/main/clear', { by: 'stolen' })
    const first = (token: typeof good) =>
      until('an answer', () =>
        at(b, token)
          .get('late')
          .catch(() => undefined),
      )
    const [, ...answers] = await Promise.all([mesh.start(ofB), first(stolen), first(reader)])
    assert.deepEqual(answers, [401, 404])
  })

  await t.test('a full cache evicts by last use, and refuses a value above its quota', async () => {
    const small = at(
      a,
      await makeToken(root, { cache: 'small', name: 'small', mayWrite: true }),
      'small',
    )
    for (let count = 0; count < 40; count++) {
      assert.equal(await small.put(`k${count}`, `value ${count}`), 200)
      assert.equal(await small.get('k0'), 'value 0')
    }
    assert.deepEqual([await small.get('k1'), await small.get('k39')], [404, 'value 39'])
    assert.equal(await small.put('huge', randomBytes(70_000)), 413)
    const { bytes } = await untilCache(
      root,
      'the writes',
      ({ traffic }) => traffic.writes === 40,
      'small',
    )
    assert(bytes <= 64 * 1024, `${bytes}`)
  })

  await t.test('clear and rm remove all entries at every node', async () => {
    await order(root, 'caches/main/clear', {})
    for (const node of [a, b, laptop]) assert.equal(await at(node, good).get('sound'), 404)
    assert.equal(await at(laptop, good).put('sound', 'anew'), 200)
    await order(root, 'caches/main/remove', {})
    await order(root, 'caches/main', {})
    assert.equal(await at(b, good).get('sound'), 401, 'a token ends with its cache')
  })
})

test('caches: a full disk refuses writes, serves reads, and recovers', async (t) => {
  await using mesh = await openMesh(t)
  const directory = join(mesh.directory, 'root')
  using disk = mountTmpfs(directory, 'size=48m,mode=700')
  if (disk === undefined) return t.skip('no small file system can be mounted here')
  const root = await mesh.start({ name: 'root', role: 'root,store', isProcess: true })
  await order(root, 'caches/main', {})
  const client = new CacheClient(root.file.http)
  assert.equal(await client.put('before', 'kept'), 200)
  const { bavail, bsize } = statfsSync(directory)
  writeFileSync(join(directory, 'filler'), Buffer.alloc(bavail * bsize))
  assert.equal(await client.put('during', LARGE), 507)
  assert.equal(
    (await client.send('PUT', 'v1/cache/1', LARGE)).status,
    403,
    'Nx survives only this status',
  )
  assert.deepEqual([await client.get('before'), await client.get('during')], ['kept', 404])
  rmSync(join(directory, 'filler'))
  await until('room', async () => (await client.put('after', LARGE)) === 200 || undefined)
  assert.equal(await client.get('after'), LARGE)
})

test('caches: a refused upload may end before its connection is closed', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const { host, hostname, port } = new URL(root.file.http ?? '')
  const socket = connect({ host: hostname, port: Number(port), allowHalfOpen: true })
  t.after(() => socket.destroy())
  const head = ['PUT /cache/absent/k HTTP/1.1', `host: ${host}`, 'connection: close']
  socket.write([...head, `content-length: ${4 * LARGE.length}`, '', ''].join('\r\n'))
  assert.match(String(await once(socket, 'data')), /^HTTP\/1.1 40\d /)
  socket.end(LARGE.repeat(4))
  await finished(socket.resume())
})
