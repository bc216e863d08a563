/** Tests the short path of HTTP reads on a real store: the memory cache, and what a mirror's miss reads and hashes. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { gzipSync } from 'node:zlib'
import { inlineFileWorkers, type FileWorkers } from '../../src/files/threads/file-workers.ts'
import { SourceHealth } from '../../src/store/fetch/source-health.ts'
import { openChunkIndex } from '../../src/store/chunks/chunk-index.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { casRoutes } from '../../src/store/http-routes.ts'
import { openHttpSource } from '../../src/store/http-source.ts'
import { openPullThrough } from '../../src/store/mirror/pull-through.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { bytesOf } from '../contract/blob-store.ts'
import { rot } from '../support/rot.ts'
import { serve } from './serve.ts'
import { log, random, StepClock, temporaryDirectory } from './support.ts'

/** Starts a mirror on a disk store, in front of an origin with these blobs. */
async function openLab(context: TestContext, contents: readonly Uint8Array[], isGzip = false) {
  const stack = new AsyncDisposableStack()
  context.after(() => stack.disposeAsync())
  const directory = stack.use(temporaryDirectory()).path
  const clock = new StepClock()
  const [jobs, asked]: [string[], string[]] = [[], []]
  const inline = inlineFileWorkers()
  const workers: FileWorkers = {
    ...inline,
    start(name, input) {
      jobs.push(name)
      return inline.start(name, input)
    },
  }
  const store = stack.use(
    await openFsBlobStore({ clock, log, workers }, { directory, floorBytes: 0 }),
  )
  const chunks = stack.use(
    await openChunkIndex({ store, workers, log }, { directory: join(directory, 'chunks') }),
  )
  store.onStored((refs) => {
    for (const ref of refs) chunks.add(ref)
  })
  const origin = await serve(context, ({ method = '', url = '' }, response) => {
    asked.push(method)
    const bytes = contents.find((one) => url.endsWith(sha256(one)))
    if (bytes === undefined) response.writeHead(404).end()
    else if (isGzip && method === 'GET')
      response.writeHead(200, { 'content-encoding': 'gzip' }).end(gzipSync(bytes))
    else response.writeHead(200, { 'content-length': bytes.byteLength }).end(bytes)
  })
  const source = stack.use(openHttpSource({ clock }, { url: origin, kind: 'mirror' }))
  const mirror = stack.use(
    openPullThrough(
      {
        store,
        reserve: (sizeBytes) => store.reserve(sizeBytes),
        skipChunking: (digest) => chunks.skip(digest),
        clock,
        log,
        health: new SourceHealth({ random }),
        stages: () => [async () => [source]],
        obtain: () => assert.fail('a pull has failed'),
      },
      { directory: join(directory, 'spool') },
    ),
  )
  const routes = casRoutes({
    store: mirror,
    hot: store.hot,
    onHotHit: (sizeBytes) => mirror.countHit(sizeBytes),
    actions: { find: async () => undefined },
    log,
  })
  const url = await serve(context, (request, response) => void routes(request, response))
  const get = async (bytes: Uint8Array, headers: Record<string, string> = {}): Promise<Buffer> =>
    Buffer.from(await (await fetch(`${url}/cas/${sha256(bytes)}`, { headers })).arrayBuffer())
  const pathOf = (bytes: Uint8Array): string =>
    join(directory, 'blob', sha256(bytes).slice(0, 2), sha256(bytes))
  return { clock, store, mirror, jobs, asked, get, pathOf }
}

test('mirror: a miss is one request, and neither it nor its first hit reads the stored file to hash it', async (context) => {
  const contents = [0, 20_000, 200_000, 5_000_000].map((size) => bytesOf(size))
  const { store, mirror, jobs, asked, get, pathOf } = await openLab(context, contents)
  const read = context.mock.method(store, 'read')
  for (const bytes of [...contents, ...contents]) assert.deepEqual(await get(bytes), bytes)
  assert.deepEqual(asked, ['GET', 'GET', 'GET', 'GET'])
  assert.deepEqual([jobs, read.mock.callCount()], [[], 0])
  const { hits, misses, bytesIn, bytesOut } = mirror.stats()
  assert.deepEqual([hits, misses, bytesIn, bytesOut], [4, 4, 5_220_000, 10_440_000])
  // The checksums from the download find later damage, and the rest of the response comes from a new download.
  const large = contents[3] ?? assert.fail()
  rot(pathOf(large), 2_000_000)
  assert.deepEqual(await get(large), large)
  assert.equal(asked.length, 5)
})

test('mirror: an origin that compresses its responses is asked for the size', async (context) => {
  const bytes = bytesOf(20_000)
  const { asked, get } = await openLab(context, [bytes], true)
  assert.deepEqual(await get(bytes), bytes)
  assert.deepEqual(asked, ['GET', 'HEAD', 'GET'])
})

test('hot blobs: a hit reads no file, counts as a use, and ends with the removal of the blob', async (context) => {
  const bytes = bytesOf(20_000)
  const { clock, store, get } = await openLab(context, [])
  const { digest } = await store.put(bytes)
  assert.deepEqual(await get(bytes), bytes)
  const [before] = await Array.fromAsync(store.list())
  const reads = [context.mock.method(store, 'read'), context.mock.method(store, 'open')]
  for (let second = 0; second < 70; second += 5) {
    assert.deepEqual(await get(bytes, { range: 'bytes=5-9' }), bytes.subarray(5, 10))
    clock.step(5_000)
  }
  const [after] = await Array.fromAsync(store.list())
  assert.equal((after?.usedAtWallMs ?? 0) - (before?.usedAtWallMs ?? 0), 60_000)
  assert(reads.every(({ mock }) => mock.callCount() === 0))
  await store.delete(digest)
  assert.equal(String(await get(bytes)), 'not here\n')
})

test('hot blobs: the cache is bounded, and frees what is not used', async (context) => {
  const { clock, store } = await openLab(context, [])
  const contents = Array.from({ length: 200 }, (_, at) => Buffer.alloc(256 * 1024, at))
  const refs = await Promise.all(contents.map((bytes) => store.put(bytes)))
  const offerAll = (from: number): void => {
    for (const [at, { digest }] of refs.entries())
      if (at >= from) store.hot.offer(digest, contents[at] ?? assert.fail())
  }
  const hotCount = (): number => refs.filter(({ digest }) => store.hot.get(digest)).length
  offerAll(0)
  assert.equal(hotCount(), 191)
  for (let sweep = 0; sweep < 2; sweep++) clock.step(10_000)
  offerAll(191)
  assert.equal(hotCount(), 9)
})

test('a small blob that is damaged after its first read is not returned', async (context) => {
  const bytes = bytesOf(20_000)
  const { store, pathOf } = await openLab(context, [])
  const { digest, size } = await store.put(bytes)
  for (let time = 0; time < 2; time++) assert.deepEqual(await store.read(digest, size), bytes)
  rot(pathOf(bytes), 100)
  assert.equal(await store.read(digest, size), undefined)
})
