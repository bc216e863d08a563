/** A mesh whose workers and store nodes are thrown away keeps its results, images, pins and cache entries. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { cidOf, sha256 } from '../../../src/wire/core/digest.ts'
import { lacks } from '../../support/needs.ts'
import { isPresigned, keysIn, startS3Server } from '../../support/s3-server.ts'
import { CacheClient, makeToken, order, untilReplicas } from '../caches/cache-client.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, submitted, until, type Desk } from '../meshes.ts'
import { succeed, throwAway, untilBucket, untilLoaded, untilSaved } from './bucket-mesh.ts'

/** The outputs are random, so a rebuild cannot pass for a download. `large` has three pieces. */
const GRAPH = `mesh = 1
[derivation.inner]
builder = "/bin/sh"
args = ["-c", "head -c 300 /dev/urandom > $out"]
sealed = false
[derivation.outer]
builder = "/bin/sh"
args = ["-c", "mkdir -p $out/d; cp $inner $out/inner; head -c 17000000 /dev/urandom > $out/large; cd $out/d; head -c 200000 /dev/urandom | split -b 1000"]
sealed = false
inputs.inner = { output = "inner" }
`
const VALUE = randomBytes(400_000).toString('hex')

const filesAt = ({ directory }: Desk): string[] =>
  readdirSync(join(directory, 'result'), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && !entry.name.startsWith('.'))
    .map(({ parentPath, name }) => `${name} ${sha256(readFileSync(join(parentPath, name)))}`)
    .toSorted()

async function build(desk: Desk, graph: string): Promise<{ built: number; files: string[] }> {
  const ended = await desk.mesh('submit', '--json', desk.write('g.mesh.toml', graph))
  assert.equal(ended.code, 0, ended.stderr + ended.stdout)
  return { built: submitted(ended).jobs.built, files: filesAt(desk) }
}

test(
  'bucket: a mesh outlives all of its workers and store nodes',
  { skip: lacks('an S3 server') },
  async (t) => {
    await using server = await startS3Server()
    await using bucket = await server.createBucket('lasting')
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const below = { parents: [root], listen: 'none' }
    const ofWorker = { ...below, role: 'worker', args: ['--isolation', 'host'] }
    const startStore = async (name: string, isProcess = false) => {
      await joinRoot(mesh, root, { name, role: 'store,operator' })
      return mesh.start({ name, isProcess, args: [...bucket.args, '--endpoint'] })
    }
    const [first, worker, dev] = await Promise.all([
      startStore('first', true),
      mesh.start({ name: 'w1', isProcess: true, ...ofWorker }),
      mesh.start({ name: 'dev', role: 'client', isProcess: true, ...below }),
    ])
    const [atRoot, atFirst] = [mesh.desk(root), mesh.desk(first)]
    await atRoot.untilReady('w1', 'first', 'dev')
    const { files } = await build(mesh.desk(dev), GRAPH)
    assert.equal(files.length, 202)
    atFirst.write('pinned/file', 'pinned text')
    const pinned = await succeed(atFirst, 'put', 'pinned')
    await succeed(atFirst, 'pin', pinned, '--label', 'release 1')
    atFirst.write('layer/etc/name', 'of the image')
    const image = await succeed(atFirst, 'image', 'put', 'base', 'layer', '--system', 'any')
    await order(root, 'caches/main', {})
    const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
    const bad = await makeToken(root, { name: 'bad', mayWrite: true })
    await untilReplicas(root, 'first')
    const cache = new CacheClient(first.file.http, { token })
    await new CacheClient(first.file.http, { token: bad.text }).put('poison', 'x')
    for (const [key, value] of Object.entries({ large: VALUE, small: 'one', empty: '' }))
      assert.equal(await cache.put(key, value), 200)
    await untilBucket(atFirst, 'the values', ({ usedBytes }) => usedBytes > 18_000_000)
    await untilSaved(
      atRoot,
      ({ pins, images, usedBytes }) => pins + images === 2 && usedBytes > 18_000_000,
    )
    assert.match(
      await succeed(atRoot, 'status'),
      /bucket +s3:\/\/lasting\/mesh +17\.\d MiB of 100 GiB in \d+ objects; nothing waiting/,
    )
    assert.match(await succeed(atFirst, 'du'), /1 pin and 1 image hold \d+ B/)

    await throwAway(first, worker, dev)
    await order(root, 'caches/main/clear', { by: 'token:bad' })
    const [second] = await Promise.all([
      startStore('second'),
      mesh.start({ name: 'w2', ...ofWorker }),
    ])
    const atSecond = mesh.desk(second)
    await untilLoaded(atSecond)
    await atRoot.untilReady('w2')
    const output = (await atRoot.request())?.outputs['outer']?.['out']
    assert(output?.kind === 'dir')
    /** Downloads on a new client and returns the number of presigned requests. The client stops, so it cannot be a source. */
    const download = async (name: string, more = {}): Promise<number> => {
      const client = await mesh.start({ name, role: 'client', ...below, ...more })
      const desk = mesh.desk(client)
      await desk.untilReady(name)
      bucket.front.requests.length = 0
      await succeed(desk, 'get', cidOf(output.digest, 'object'), '-o', 'result')
      assert.deepEqual(filesAt(desk), files)
      await client.stop()
      return bucket.front.requests.filter(isPresigned).length
    }

    await t.test('a member downloads through presigned URLs', async () => {
      assert((await download('direct')) >= 4, 'three pieces, and a range of small files')
    })

    await t.test('a member that cannot reach the bucket reads through the store node', async () => {
      bucket.fault = (request) => isPresigned(request) && request.socket.destroy().destroyed
      assert((await download('walled')) > 0)
      bucket.fault = isPresigned
      assert((await download('unanswered')) > 0)
      bucket.fault = undefined
    })

    await t.test(
      'results are cache hits, and their outputs work as downloads and inputs',
      async () => {
        const desk = mesh.desk(await mesh.start({ name: 'dev2', role: 'client', ...below }))
        assert.deepEqual(await build(desk, GRAPH), { built: 0, files })
        const other = await build(desk, GRAPH.replace(/; head -c 17.*"/, '"'))
        assert.deepEqual(other, {
          built: 1,
          files: files.filter((file) => file.startsWith('inner')),
        })
      },
    )

    await t.test(
      'cache entries are restored from the bucket, except those removed with clear --by',
      async () => {
        const again = new CacheClient(second.file.http, { token })
        assert.equal(await again.untilHit('large'), VALUE)
        const others = await Promise.all(['small', 'empty', 'poison'].map((key) => again.get(key)))
        assert.deepEqual(others, ['one', '', 404])
      },
    )

    await t.test('pins and images are restored and can be removed', async () => {
      assert.match(await succeed(atSecond, 'pin'), /release 1/)
      await succeed(atSecond, 'get', pinned, '-o', 'got')
      assert.equal(atSecond.read('got/file'), 'pinned text')
      await succeed(atSecond, 'get', image, '-o', 'image')
      assert.equal(atSecond.read('image/etc/name'), 'of the image')
      await succeed(atSecond, 'unpin', pinned)
      await succeed(atRoot, 'image', 'rm', 'base')
      await until('the holds to go', async () => {
        const listed = await keysIn(bucket.objects)
        return listed.some((key) => key.startsWith('holds/')) ? undefined : true
      })
    })
  },
)
