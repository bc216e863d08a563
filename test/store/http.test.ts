/** Tests the HTTP blob routes, and the HTTP source against misbehaving servers. */
import assert from 'node:assert/strict'
import type { RequestListener } from 'node:http'
import { test, type TestContext } from 'node:test'
import { gzipSync, zstdDecompressSync } from 'node:zlib'
import { request } from 'undici'
import { systemClock, type Clock } from '../../src/base/clock.ts'
import type { BlobStore } from '../../src/store/blob-store.ts'
import { casRoutes } from '../../src/store/http-routes.ts'
import { openHttpSource, type HttpSource } from '../../src/store/http-source.ts'
import { openMemoryBlobStore } from '../support/memory-blob-store.ts'
import { encodeBatchRequest } from '../../src/wire/blobs/cas-messages.ts'
import { digestBytes, sha256, type BlobRef } from '../../src/wire/core/digest.ts'
import { bytesOf, readAll, refOf, text, toArray } from '../contract/blob-store.ts'
import { serve } from './serve.ts'
import { log, never, StepClock } from './support.ts'
import { blobsIn } from '../support/batches.ts'

function serveStore(context: TestContext, store: BlobStore): Promise<string> {
  const routes = casRoutes({ store, actions: { find: async () => undefined }, log })
  return serve(context, (incoming, response) => {
    const handle = async (): Promise<void> => {
      if (!(await routes(incoming, response))) response.writeHead(418).end()
    }
    void handle()
  })
}

function source(
  context: TestContext,
  url: string,
  kind: 'peer' | 'mirror' = 'peer',
  clock: Clock = systemClock(),
): HttpSource {
  const opened = openHttpSource({ clock }, { url, kind })
  context.after(() => opened[Symbol.asyncDispose]())
  return opened
}

const fetchAll = async (
  from: HttpSource,
  ref: BlobRef,
  offsetBytes = 0,
): Promise<Buffer | undefined> => readAll(await from.fetch(ref, { offsetBytes, signal: never }))

test('http-routes: serves blobs like a mirror', async (context) => {
  const store = openMemoryBlobStore()
  const bytes = bytesOf(200_000)
  const { digest } = await store.put(bytes)
  const url = await serveStore(context, store)
  const get = async (
    path: string,
    headers: Record<string, string> = {},
    method: 'GET' | 'HEAD' | 'PUT' | 'POST' = 'GET',
  ) => {
    const response = await request(`${url}${path}`, { method, headers })
    return { ...response, bytes: Buffer.from(await response.body.arrayBuffer()) }
  }
  for (const path of [
    `/cas/${digest}`,
    `/cas/sha256/${digest.slice(0, 2)}/${digest}`,
    `/cas/${digest}?x=1`,
  ]) {
    const whole = await get(path)
    assert.equal(whole.statusCode, 200)
    assert.deepEqual(whole.bytes, bytes)
    assert.equal(whole.headers['etag'], `"${digest}"`)
    assert.equal(whole.headers['cache-control'], 'public, max-age=31536000, immutable')
  }
  const head = await get(`/cas/${digest}`, {}, 'HEAD')
  assert.deepEqual(
    [head.statusCode, head.headers['content-length'], head.bytes.length],
    [200, '200000', 0],
  )

  const ranges: [string, number, number, number][] = [
    ['bytes=0-0', 206, 0, 1],
    ['bytes=100-199', 206, 100, 200],
    ['bytes=199999-', 206, 199_999, 200_000],
    ['bytes=-5', 206, 199_995, 200_000],
    ['bytes=-900000', 206, 0, 200_000],
    ['bytes=5-900000', 206, 5, 200_000],
    ['bytes=0-1,5-6', 200, 0, 200_000],
    ['bytes=9-5', 200, 0, 200_000],
    ['lines=1-2', 200, 0, 200_000],
  ]
  for (const [range, status, start, end] of ranges) {
    const part = await get(`/cas/${digest}`, { range })
    assert.equal(part.statusCode, status, range)
    assert.deepEqual(part.bytes, bytes.subarray(start, end), range)
    if (status === 206)
      assert.equal(part.headers['content-range'], `bytes ${start}-${end - 1}/200000`)
  }
  for (const range of ['bytes=200000-', 'bytes=-0']) {
    const beyond = await get(`/cas/${digest}`, { range })
    assert.deepEqual([beyond.statusCode, beyond.headers['content-range']], [416, 'bytes */200000'])
  }
  assert.equal(
    (await get(`/cas/${digest}`, { range: 'bytes=0-0', 'if-range': '"other"' })).statusCode,
    200,
  )
  assert.equal(
    (await get(`/cas/${digest}`, { 'if-none-match': `W/"x", "${digest}"` })).statusCode,
    304,
  )

  const statuses: [string, number][] = [
    [`/cas/${sha256('absent')}`, 404],
    [`/cas/sha256/00/${digest}`, 400],
    [`/cas/${digest.toUpperCase()}`, 400],
    [`/cas/${digest}0`, 400],
    ['/cas/../../etc/passwd', 418],
    ['/cas/%2f%2e%2e%2fetc%2fpasswd', 400],
    [`/ac/${sha256('absent')}`, 404],
    ['/elsewhere', 418],
  ]
  for (const [path, status] of statuses) assert.equal((await get(path)).statusCode, status, path)
  const refused = await get(`/cas/${digest}`, {}, 'PUT')
  assert.equal(refused.statusCode, 405)
  assert.match(refused.bytes.toString(), /a cache over HTTP is at \/cache\/NAME\//)
  assert.equal((await get('/cas/batch', {}, 'POST')).statusCode, 400)
})

function size(value: number): Buffer {
  const bytes = Buffer.alloc(8)
  bytes.writeBigUInt64BE(BigInt(value))
  return bytes
}

test('http-routes: serves many small blobs in one batch', async (context) => {
  const store = openMemoryBlobStore()
  const small = await store.put(text('small'))
  const empty = await store.put(text(''))
  const big = await store.put(bytesOf(300_000))
  const url = await serveStore(context, store)
  const digests = [small.digest, sha256('absent'), big.digest, empty.digest]
  const { body, statusCode } = await request(`${url}/cas/batch`, {
    method: 'POST',
    body: encodeBatchRequest(digests),
  })
  assert.equal(statusCode, 200)
  assert.deepEqual(
    Buffer.from(await body.arrayBuffer()),
    Buffer.concat([
      digestBytes(small.digest),
      size(5),
      text('small'),
      digestBytes(empty.digest),
      size(0),
    ]),
  )
  for (const payload of [Buffer.alloc(100_000), Buffer.of(0x80), Buffer.from('x')]) {
    const refused = await request(`${url}/cas/batch`, { method: 'POST', body: payload })
    await refused.body.dump()
    assert(refused.statusCode === 400 || refused.statusCode === 413)
  }
})

test('http-routes: compresses whole blobs with zstd if the client accepts it and it saves bytes', async (context) => {
  const store = openMemoryBlobStore()
  const words = text('int main(void) { return 0; }\n'.repeat(10_000))
  const [program, archive] = [await store.put(words), await store.put(bytesOf(300_000))]
  const url = await serveStore(context, store)
  const get = async (path: string, more: Record<string, string> = {}, body?: Uint8Array) => {
    const headers = { 'accept-encoding': 'zstd', ...more }
    const method = body === undefined ? 'GET' : 'POST'
    const answer = await request(`${url}${path}`, { method, headers, ...(body && { body }) })
    return { ...answer, bytes: Buffer.from(await answer.body.arrayBuffer()) }
  }
  const small = await get(`/cas/${program.digest}`)
  assert.equal(small.headers['content-encoding'], 'zstd')
  assert(small.bytes.length < 10_000, `${small.bytes.length} bytes`)
  assert.deepEqual(zstdDecompressSync(small.bytes), words)
  for (const [path, headers, wanted] of [
    [`/cas/${archive.digest}`, {}, bytesOf(300_000)],
    [`/cas/${program.digest}`, { range: 'bytes=9-20' }, words.subarray(9, 21)],
    [`/cas/${program.digest}`, { 'accept-encoding': 'identity' }, words],
  ] as const) {
    const plain = await get(path, headers)
    assert.equal(plain.headers['content-encoding'], undefined)
    assert.deepEqual(plain.bytes, Buffer.from(wanted))
  }
  const one = await store.put(text('one'))
  const batch = await get('/cas/batch', {}, encodeBatchRequest([one.digest]))
  assert.equal(batch.headers['content-encoding'], 'zstd')
  assert.match(zstdDecompressSync(batch.bytes).toString('latin1'), /one$/)
})

test('http-routes: a client that disconnects does not affect other clients', async (context) => {
  const store = openMemoryBlobStore()
  const bytes = bytesOf(20_000_000)
  const ref = await store.put(bytes)
  const url = await serveStore(context, store)
  const response = await request(`${url}/cas/${ref.digest}`)
  response.body.destroy()
  assert.deepEqual(await fetchAll(source(context, url), ref), bytes)
})

test('http-routes: a slow reader does not grow the memory of the server', async (context) => {
  const store = openMemoryBlobStore()
  const ref = await store.put(bytesOf(30_000_000))
  let readBytes = 0
  const counting: BlobStore = {
    ...store,
    async open(digest, range) {
      const reader = (await store.open(digest, range)) ?? assert.fail()
      return {
        sizeBytes: reader.sizeBytes,
        [Symbol.asyncDispose]: () => reader[Symbol.asyncDispose](),
        async *[Symbol.asyncIterator]() {
          for await (const piece of reader) {
            readBytes += piece.byteLength
            yield piece
          }
        },
      }
    },
  }
  const { body } = await request(`${await serveStore(context, counting)}/cas/${ref.digest}`)
  for (let turn = 0; turn < 2000; turn++) await new Promise(setImmediate)
  assert(readBytes < 20_000_000, `${readBytes} bytes were read ahead`)
  assert.equal((await body.bytes()).byteLength, 30_000_000)
})

test('http-source: fetches from peers, whole, from an offset and in batches', async (context) => {
  const store = openMemoryBlobStore()
  const bytes = bytesOf(1_000_000)
  const ref = await store.put(bytes)
  const from = source(context, await serveStore(context, store))
  assert.deepEqual(await fetchAll(from, ref), bytes)
  assert.deepEqual(await fetchAll(from, ref, 999_999), bytes.subarray(999_999))
  assert.deepEqual(await fetchAll(from, ref, 1_000_000), Buffer.alloc(0))
  assert.equal(await fetchAll(from, refOf(text('absent'))), undefined)
  const empty = await store.put(text(''))
  assert.deepEqual(await fetchAll(from, empty), Buffer.alloc(0))

  const refs = []
  for (let at = 0; at < 2500; at++) refs.push(await store.put(text(`blob ${at}`)))
  const got = await toArray(
    blobsIn(from.fetchMany?.([...refs, refOf(text('absent'))], { signal: never })),
  )
  assert.equal(got.length, 2500)
  for (const { ref: one, bytes: content } of got) assert.deepEqual(refOf(content), one)
})

test("http-source: detects whether a mirror's URLs are sharded or flat, and remembers the layout", async (context) => {
  const bytes = bytesOf(1000)
  const ref = refOf(bytes)
  for (const layout of [
    `/some/dir/cas/sha256/${ref.digest.slice(0, 2)}/${ref.digest}`,
    `/some/dir/cas/${ref.digest}`,
  ]) {
    const asked: string[] = []
    const url = await serve(context, (incoming, response) => {
      asked.push(incoming.url ?? '')
      if (incoming.url === layout) response.end(bytes)
      else response.writeHead(404).end('no')
    })
    const from = source(context, `${url}/some/dir/`, 'mirror')
    assert(!('fetchMany' in from) || !from.fetchMany)
    assert.deepEqual(await fetchAll(from, ref), bytes)
    asked.length = 0
    assert.deepEqual(await fetchAll(from, ref), bytes)
    assert.deepEqual(asked, [layout])
  }
})

test('http-source: resumes on servers that ignore ranges or compress unasked', async (context) => {
  const bytes = Buffer.concat([Buffer.alloc(400_000, 'a'), bytesOf(100_000)])
  const ref = refOf(bytes)
  const servers: Record<string, RequestListener> = {
    'ignores Range': (_, response) => void response.end(bytes),
    'ignores Range, without a length': (_, response) => {
      response.write(bytes.subarray(0, 10))
      response.end(bytes.subarray(10))
    },
    compresses: (_, response) =>
      void response.writeHead(200, { 'content-encoding': 'gzip' }).end(gzipSync(bytes)),
    'gives a part of the compressed': (incoming, response) => {
      const zipped = gzipSync(bytes)
      if (incoming.headers.range === undefined)
        response.writeHead(200, { 'content-encoding': 'gzip' }).end(zipped)
      else
        response
          .writeHead(206, {
            'content-encoding': 'gzip',
            'content-range': `bytes 300000-${zipped.length}/${zipped.length}`,
          })
          .end(zipped.subarray(10))
    },
    'has another ETag': (_, response) =>
      void response
        .writeHead(206, { etag: '"1-2"', 'content-range': `bytes 300000-499999/500000` })
        .end(bytes.subarray(300_000)),
  }
  for (const [name, listener] of Object.entries(servers))
    assert.deepEqual(
      await fetchAll(source(context, await serve(context, listener)), ref, 300_000),
      bytes.subarray(300_000),
      name,
    )
})

test('http-source: a server that ignores Range gets no second bounded range request', async (context) => {
  const bytes = bytesOf(500_000)
  const ref = refOf(bytes)
  let asked = 0
  const url = await serve(context, (_, response) => {
    asked++
    response.end(bytes)
  })
  const from = source(context, url)
  for (let times = 0; times < 3; times++)
    await assert.rejects(from.fetch(ref, { offsetBytes: 0, lengthBytes: 1000, signal: never }), {
      message: 'sends all when asked for a part',
    })
  assert.equal(asked, 1)
  assert.deepEqual(await fetchAll(from, ref, 1000), bytes.subarray(1000))
})

test('http-source: truncated, oversized and malformed responses are source errors', async (context) => {
  const bytes = bytesOf(100_000)
  const ref = refOf(bytes)
  const servers: Record<string, RequestListener> = {
    'announces less': (_, response) => void response.end(bytes.subarray(1)),
    'announces more': (_, response) => void response.end(Buffer.concat([bytes, bytes])),
    'sends more': (_, response) => {
      response.write(bytes)
      response.end(bytes)
    },
    'sends less': (_, response) => {
      response.write(bytes.subarray(0, 50_000))
      response.end()
    },
    'dies midway': (_, response) => {
      response.writeHead(200, { 'content-length': 100_000 })
      response.write(bytes.subarray(0, 50_000), () => response.destroy())
    },
    bombs: (_, response) =>
      void response
        .writeHead(200, { 'content-encoding': 'gzip' })
        .end(gzipSync(Buffer.alloc(30_000_000))),
    'is no gzip': (_, response) =>
      void response.writeHead(200, { 'content-encoding': 'gzip' }).end(bytes),
    'has its own encoding': (_, response) =>
      void response.writeHead(200, { 'content-encoding': 'rot13' }).end(bytes),
    fails: (_, response) => void response.writeHead(500).end('oops'),
    redirects: (_, response) =>
      void response.writeHead(302, { location: 'http://127.0.0.1:1/' }).end(),
    'gives another part': (_, response) =>
      void response
        .writeHead(206, { 'content-range': 'bytes 5-99999/100000' })
        .end(bytes.subarray(5)),
  }
  for (const [name, listener] of Object.entries(servers)) {
    const from = source(context, await serve(context, listener))
    await assert.rejects(fetchAll(from, ref), { name: 'SourceError', reason: 'failed' }, name)
  }
  await assert.rejects(fetchAll(source(context, 'http://127.0.0.1:1'), ref), { reason: 'failed' })
})

test('http-source: a 429 response is retried according to Retry-After', async (context) => {
  const bytes = text('a blob')
  const clock = new StepClock()
  const askedAtMs: number[] = []
  const url = await serve(context, ({ url: path = '' }, response) => {
    askedAtMs.push(clock.nowMs())
    if (path.startsWith('/closed/')) response.writeHead(429, { 'retry-after': '3600' }).end()
    else if (askedAtMs.length === 1) response.writeHead(429, { 'retry-after': '7' }).end()
    else if (askedAtMs.length < 4) response.writeHead(429).end()
    else response.end(bytes)
  })
  const busy = source(context, url, 'mirror', clock)
  assert.deepEqual(await clock.run(fetchAll(busy, refOf(bytes))), Buffer.from(bytes))
  const waits = askedAtMs.slice(1).map((atMs, index) => atMs - (askedAtMs[index] ?? 0))
  assert.deepEqual(waits, [7_000, 1_000, 2_000])
  // A Retry-After of an hour fails immediately.
  const closed = source(context, `${url}/closed`, 'mirror', clock)
  await assert.rejects(fetchAll(closed, refOf(bytes)), /answered 429/)
})

test('http-source: follows redirects from mirrors but not from peers', async (context) => {
  const store = openMemoryBlobStore()
  const bytes = bytesOf(100_000)
  const ref = await store.put(bytes)
  const to = await serveStore(context, store)
  const moved = await serve(
    context,
    ({ url = '' }, response) => void response.writeHead(301, { location: `${to}${url}` }).end(),
  )
  const from = source(context, moved, 'mirror')
  assert.deepEqual(await fetchAll(from, ref), bytes)
  assert.deepEqual(await fetchAll(from, ref, 90_000), bytes.subarray(90_000))
  assert.equal(await from.sizeOf(ref.digest, { signal: never }), 100_000)
  await assert.rejects(fetchAll(source(context, moved, 'peer'), ref), { message: /answered 301/ })
})

test('http-source: an oversized chunk list is a source error', async (context) => {
  const url = await serve(context, (_, response) => {
    response.writeHead(200, { 'content-encoding': 'gzip' })
    response.end(gzipSync(Buffer.alloc(64 * 1024 * 1024)))
  })
  const { digest } = refOf(text('x'))
  await assert.rejects(async () => source(context, url).chunkList?.(digest, { signal: never }), {
    name: 'SourceError',
    reason: 'failed',
    message: /received over 4194304 bytes/,
  })
})

test('http-source: a stalled server times out', async (context) => {
  const bytes = bytesOf(100_000)
  const silent = await serve(context, () => undefined)
  const halfway = await serve(context, (_, response) => {
    response.writeHead(200, { 'content-length': 100_000 })
    response.write(bytes.subarray(0, 1000))
  })
  for (const url of [silent, halfway]) {
    const clock = new StepClock()
    await assert.rejects(
      clock.run(fetchAll(source(context, url, 'peer', clock), refOf(bytes)), 500),
      {
        name: 'SourceError',
        reason: 'stalled',
      },
    )
  }
})

test('http-source: an aborted request rejects with the abort reason', async (context) => {
  const url = await serve(context, () => undefined)
  const controller = new AbortController()
  const fetching = source(context, url).fetch(refOf(text('x')), {
    offsetBytes: 0,
    signal: controller.signal,
  })
  controller.abort(new Error('not needed any more'))
  await assert.rejects(fetching, /not needed any more/)
})
