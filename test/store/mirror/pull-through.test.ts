/** Tests the pull-through mirror over real HTTP, with slow, unresponsive and corrupt upstreams. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import type { RequestListener, ServerResponse } from 'node:http'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { request } from 'undici'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { MeshError } from '../../../src/base/errors.ts'
import type { BlobSource } from '../../../src/store/blob-source.ts'
import { openFetcher } from '../../../src/store/fetcher.ts'
import { SourceHealth } from '../../../src/store/fetch/source-health.ts'
import { casRoutes } from '../../../src/store/http-routes.ts'
import { openHttpSource } from '../../../src/store/http-source.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { NegativeCache } from '../../../src/store/mirror/negative-cache.ts'
import { openPullThrough } from '../../../src/store/mirror/pull-through.ts'
import { encodeBatchRequest } from '../../../src/wire/blobs/cas-messages.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { bytesOf, refOf, text } from '../../contract/blob-store.ts'
import { serve } from '../serve.ts'
import { log, never, random, StepClock, temporaryDirectory } from '../support.ts'

/** Starts a mirror whose upstreams are the given sources or URLs. */
async function openMirror(
  context: TestContext,
  upstreams: readonly (string | BlobSource)[],
  clock: Clock = systemClock(),
) {
  const directory = temporaryDirectory()
  const store = Object.assign(openMemoryBlobStore(), {
    adopt: async (path: string): Promise<void> => void (await store.putFile(path, { move: true })),
  })
  const health = new SourceHealth({ random })
  const sources = upstreams.map((upstream) => {
    if (typeof upstream !== 'string') return upstream
    const source = openHttpSource({ clock }, { url: upstream, kind: 'mirror' })
    context.after(() => source[Symbol.asyncDispose]())
    return source
  })
  const fetcher = openFetcher({ store, clock, log, random, health }, { mirrors: sources })
  const mirror = openPullThrough(
    {
      store,
      reserve: async () => ({ [Symbol.dispose]: () => undefined }),
      clock,
      log,
      health,
      stages: () => [async () => sources],
      obtain: (ref, signal) => fetcher.fetch(ref, { signal }),
    },
    { directory: join(directory.path, 'spool') },
  )
  context.after(async () => {
    await mirror[Symbol.asyncDispose]()
    directory[Symbol.dispose]()
  })
  const routes = casRoutes({ store: mirror, actions: { find: async () => undefined }, log })
  const url = await serve(context, (incoming, response) => void routes(incoming, response))
  return { url, store, health, mirror, sources, spool: join(directory.path, 'spool') }
}

/** Returns an HTTP handler that serves the blobs, counts requests, and can pause responses. */
function origin(...contents: readonly Uint8Array[]) {
  const blobs = new Map(contents.map((bytes) => [sha256(bytes) as string, bytes]))
  const state = { gets: 0, heads: 0, sentBytes: 0 }
  const held: (() => void)[] = []
  let holdAtBytes = Infinity
  const send = async (response: ServerResponse, bytes: Uint8Array, from: number): Promise<void> => {
    for (let at = from; at < bytes.byteLength; at += 65_536) {
      if (at >= holdAtBytes) await new Promise<void>((resolve) => held.push(resolve))
      const piece = bytes.subarray(at, at + 65_536)
      state.sentBytes += piece.byteLength
      if (!response.write(piece) && !response.destroyed)
        await once(response, 'drain', { signal: never }).catch(() => undefined)
    }
    response.end()
  }
  const listener: RequestListener = (incoming, response) => {
    const bytes = blobs.get(incoming.url?.split('/').at(-1) ?? '')
    if (bytes === undefined) return void response.writeHead(404).end()
    if (incoming.method === 'HEAD') {
      state.heads++
      return void response.writeHead(200, { 'content-length': bytes.byteLength }).end()
    }
    state.gets++
    const from = Number(/bytes=(\d+)-/.exec(incoming.headers.range ?? '')?.[1] ?? 0)
    response.writeHead(from > 0 ? 206 : 200, {
      'content-length': bytes.byteLength - from,
      ...(from > 0
        ? { 'content-range': `bytes ${from}-${bytes.byteLength - 1}/${bytes.byteLength}` }
        : {}),
    })
    void send(response, bytes, from)
  }
  return {
    listener,
    state,
    hold: (atBytes: number) => (holdAtBytes = atBytes),
    release() {
      holdAtBytes = Infinity
      for (const go of held.splice(0)) go()
    },
  }
}

async function get(
  url: string,
  headers: Record<string, string> = {},
): Promise<{ status: number; bytes: Buffer }> {
  const { statusCode, body } = await request(url, { headers })
  return { status: statusCode, bytes: Buffer.from(await body.arrayBuffer()) }
}

const BIG = bytesOf(3_000_000)
const BIG_REF = refOf(BIG)

test('pull-through: eight concurrent readers stream from a single upstream pull', async (context) => {
  const upstream = origin(BIG)
  upstream.hold(1_000_000)
  const { url, store, mirror, spool } = await openMirror(context, [
    await serve(context, upstream.listener),
  ])
  const bodies = await Promise.all(
    Array.from({ length: 8 }, () => request(`${url}/cas/${BIG_REF.digest}`)),
  )
  // Each reader receives data while the origin still withholds two thirds of the blob.
  const firsts = await Promise.all(
    bodies.map(async ({ body }) => {
      const iterator = body[Symbol.asyncIterator]()
      const first: unknown = (await iterator.next()).value
      return { iterator, first }
    }),
  )
  assert.equal(store.stats().count, 0)
  upstream.release()
  for (const { iterator, first } of firsts) {
    const pieces = [first]
    for (let next = await iterator.next(); next.done !== true; next = await iterator.next())
      pieces.push(next.value)
    assert.deepEqual(
      Buffer.concat(pieces.map((piece) => (piece instanceof Uint8Array ? piece : assert.fail()))),
      BIG,
    )
  }
  assert.deepEqual(upstream.state, { gets: 1, heads: 0, sentBytes: BIG.byteLength })
  assert.equal(await store.sizeOf(BIG_REF.digest), BIG.byteLength)
  assert.deepEqual(
    (await get(`${url}/cas/${BIG_REF.digest}`, { range: 'bytes=-5' })).bytes,
    BIG.subarray(-5),
  )
  assert.equal(upstream.state.gets, 1)
  assert.deepEqual(readdirSync(spool), [])
  const { hits, misses, absent, bytesIn, bytesOut, inFlight } = mirror.stats()
  assert.deepEqual(
    { hits, misses, absent, bytesIn, bytesOut, inFlight },
    {
      hits: 1,
      misses: 8,
      absent: 0,
      bytesIn: BIG.byteLength,
      bytesOut: 8 * BIG.byteLength + 5,
      inFlight: 0,
    },
  )
})

test('pull-through: HEAD returns the size without a pull, and a range request pulls the whole blob', async (context) => {
  const small = text('a small one')
  const upstream = origin(BIG, small, text(''))
  const { url, store } = await openMirror(context, [await serve(context, upstream.listener)])
  const head = await request(`${url}/cas/${BIG_REF.digest}`, { method: 'HEAD' })
  assert.deepEqual([head.statusCode, head.headers['content-length']], [200, '3000000'])
  await head.body.dump()
  assert.equal(upstream.state.gets, 0)
  const part = await get(`${url}/cas/${BIG_REF.digest}`, { range: 'bytes=1000000-1000099' })
  assert.deepEqual([part.status, part.bytes], [206, BIG.subarray(1_000_000, 1_000_100)])
  assert.deepEqual(upstream.state, { gets: 1, heads: 1, sentBytes: BIG.byteLength })
  assert.deepEqual((await get(`${url}/cas/${sha256(small)}`)).bytes, small)
  assert.deepEqual(await get(`${url}/cas/${sha256('')}`), { status: 200, bytes: Buffer.alloc(0) })
  assert.equal(store.stats().count, 3)
})

test('pull-through: a batch request pulls its blobs and omits missing blobs', async (context) => {
  const contents = Array.from({ length: 40 }, (_, at) => text(`blob ${at}`))
  const upstream = origin(...contents)
  const { url, store } = await openMirror(context, [await serve(context, upstream.listener)])
  const { body } = await request(`${url}/cas/batch`, {
    method: 'POST',
    body: encodeBatchRequest([sha256('absent'), ...contents.map((bytes) => sha256(bytes))]),
  })
  const bytes = Buffer.from(await body.arrayBuffer())
  assert.equal(
    bytes.byteLength,
    contents.reduce((sum, { byteLength }) => sum + 40 + byteLength, 0),
  )
  assert.equal(store.stats().count, 40)
})

test('pull-through: corrupt upstream data aborts the response, is not stored, and bans the upstream', async (context) => {
  const wrong = Buffer.from(BIG)
  wrong[2_900_000] = (wrong[2_900_000] ?? 0) ^ 1
  const liar = origin(wrong)
  const lie: RequestListener = (incoming, response) => {
    incoming.url = incoming.url?.replace(BIG_REF.digest, sha256(wrong))
    liar.listener(incoming, response)
  }
  // A range request of a corrupt blob is aborted too.
  for (const range of [{}, { range: 'bytes=0-999' }]) {
    const { url, store, spool, sources, health } = await openMirror(context, [
      await serve(context, lie),
    ])
    await assert.rejects(get(`${url}/cas/${BIG_REF.digest}`, range))
    // Data from a banned upstream is verified before any reader receives it.
    const before = liar.state.gets
    const { status } = await get(`${url}/cas/${BIG_REF.digest}`)
    assert(status === 404 || status === 503, `${status}`)
    assert(liar.state.gets <= before + 1)
    assert.deepEqual(store.stats(), { count: 0, bytes: 0 })
    const [source = assert.fail()] = sources
    assert(health.isBanned(source, systemClock().nowMs()))
    assert.match(health.report(source, systemClock().nowMs()).reason ?? '', /wrong bytes/)
    assert.deepEqual(readdirSync(spool), [])
  }
})

test('pull-through: a banned upstream is still tried if it is the only source', async (context) => {
  const only = origin(BIG)
  const { url, sources, health } = await openMirror(context, [await serve(context, only.listener)])
  health.note(sources[0] ?? assert.fail(), 'wrong', systemClock().nowMs())
  assert.equal((await get(`${url}/cas/${BIG_REF.digest}`)).status, 200)
})

test('pull-through: after a corrupt pull, the next request uses another upstream', async (context) => {
  const wrong = Buffer.alloc(BIG.byteLength)
  const liar = origin(wrong)
  const honest = origin(BIG)
  const { url, store } = await openMirror(
    context,
    [
      await serve(context, (incoming, response) => {
        incoming.url = incoming.url?.replace(BIG_REF.digest, sha256(wrong))
        liar.listener(incoming, response)
      }),
      await serve(context, honest.listener),
    ],
    new StepClock(),
  )
  await assert.rejects(get(`${url}/cas/${BIG_REF.digest}`))
  assert.deepEqual((await get(`${url}/cas/${BIG_REF.digest}`)).bytes, BIG)
  assert.equal(store.stats().count, 1)
  assert.equal(honest.state.gets, 1)
})

test('pull-through: when an upstream fails midway, another resumes at the same offset', async (context) => {
  const dying: RequestListener = (incoming, response) => {
    response.writeHead(200, { 'content-length': BIG.byteLength })
    if (incoming.method === 'HEAD') return void response.end()
    response.write(BIG.subarray(0, 1_000_000), () => response.destroy())
  }
  const other = origin(BIG)
  const { url } = await openMirror(
    context,
    [await serve(context, dying), await serve(context, other.listener)],
    new StepClock(),
  )
  assert.deepEqual((await get(`${url}/cas/${BIG_REF.digest}`)).bytes, BIG)
  assert(other.state.sentBytes < BIG.byteLength, `${other.state.sentBytes}`)
})

test('pull-through: an error page with status 200 is not stored as a blob', async (context) => {
  const page = Buffer.from('<html>It works!</html>')
  const { url, store } = await openMirror(context, [
    await serve(
      context,
      (_, response) =>
        void response
          .writeHead(200, { 'content-type': 'text/html', 'content-length': page.byteLength })
          .end(page),
    ),
  ])
  const { status } = await get(`${url}/cas/${BIG_REF.digest}`)
  assert.equal(status, 503)
  assert.equal(store.stats().count, 0)
})

test('pull-through: upstream queries for a missing blob back off exponentially', async (context) => {
  const clock = new StepClock()
  const upstream = { asked: 0 }
  const source: BlobSource = {
    name: 'upstream',
    kind: 'mirror',
    fetch: async () => undefined,
    sizeOf: async () => {
      upstream.asked++
      return undefined
    },
  }
  const { mirror } = await openMirror(context, [source], clock)
  const digest = sha256('absent')
  const askedAtMs: number[] = []
  for (let ms = 0; ms < 600_000; ms += 500) {
    const before = upstream.asked
    assert.equal(await mirror.sizeOf(digest), undefined)
    if (upstream.asked > before) askedAtMs.push(clock.nowMs())
    clock.step(500)
  }
  const gaps = askedAtMs.slice(1).map((at, index) => at - (askedAtMs[index] ?? 0))
  assert.deepEqual(gaps.slice(0, 6), [5_000, 10_000, 20_000, 40_000, 60_000, 60_000])
})

test('pull-through: the cache of blobs known to be missing is bounded', () => {
  const absences = new NegativeCache()
  for (let at = 0; at < 100_500; at++) absences.add(sha256(`absent ${at}`), 0)
  assert.equal(absences.count, 100_000)
  assert(!absences.has(sha256('absent 0'), 1))
  assert(absences.has(sha256('absent 100499'), 1))
})

test('pull-through: a dead upstream delays hits and misses by about 250 ms at most', async (context) => {
  const clock = new StepClock()
  const silent: BlobSource & { asked: number } = {
    name: 'black hole',
    kind: 'mirror',
    asked: 0,
    fetch: (_, { signal }) =>
      new Promise((_resolve, reject) =>
        signal.addEventListener('abort', () => reject(signal.reason), { once: true }),
      ),
    async sizeOf(_, { signal }) {
      this.asked++
      await new Promise((_resolve, reject) =>
        signal.addEventListener('abort', () => reject(signal.reason), { once: true }),
      )
      return undefined
    },
  }
  const other: BlobSource = {
    name: 'other',
    kind: 'mirror',
    fetch: async (ref) =>
      (async function* () {
        yield BIG.subarray(0, ref.size)
      })(),
    sizeOf: async (digest) => (digest === BIG_REF.digest ? BIG.byteLength : undefined),
  }
  const { mirror } = await openMirror(context, [silent, other], clock)
  await clock.run(mirror.sizeOf(BIG_REF.digest))
  assert(clock.nowMs() <= 300, `${clock.nowMs()} ms`)
  // The upstream is now known to be dead, so a miss waits only for the hedging delay.
  const startedAtMs = clock.nowMs()
  assert.equal(await clock.run(mirror.sizeOf(sha256('absent'))), undefined)
  assert(clock.nowMs() - startedAtMs <= 300, `${clock.nowMs() - startedAtMs} ms`)
})

test('pull-through: a full disk fails the request and leaves no spool file', async (context) => {
  const upstream = origin(BIG)
  const { url, store, spool } = await openMirror(context, [await serve(context, upstream.listener)])
  const refuse = async (): Promise<never> => {
    throw new MeshError('MESH0503', 'full')
  }
  store.put = refuse
  store.putFile = refuse
  await assert.rejects(get(`${url}/cas/${BIG_REF.digest}`))
  const small = text('small')
  const other = await openMirror(context, [await serve(context, origin(small).listener)])
  other.store.put = refuse
  const answer = await request(`${other.url}/cas/${sha256(small)}`)
  assert.deepEqual([answer.statusCode, answer.headers['retry-after']], [503, '5'])
  await answer.body.dump()
  assert.deepEqual(readdirSync(spool), [])
})

test('pull-through: a reader that disconnects does not abort the pull for other readers', async (context) => {
  const upstream = origin(BIG)
  upstream.hold(500_000)
  const { url, store } = await openMirror(context, [await serve(context, upstream.listener)])
  const first = await request(`${url}/cas/${BIG_REF.digest}`)
  first.body.on('error', () => undefined)
  const second = get(`${url}/cas/${BIG_REF.digest}`)
  first.body.destroy()
  upstream.release()
  assert.deepEqual((await second).bytes, BIG)
  assert.equal(upstream.state.gets, 1)
  assert.equal(store.stats().count, 1)
})

for (const fault of ['a 503', 'a reset'])
  test(`pull-through: a blob that its origin has is not reported as absent after ${fault}`, async (context) => {
    const bytes = text('later')
    const upstream = origin(bytes)
    let isBusy = true
    const { url } = await openMirror(context, [
      await serve(context, (incoming, response) => {
        if (!isBusy || incoming.method !== 'GET') upstream.listener(incoming, response)
        else if (fault === 'a reset') response.destroy()
        else response.writeHead(503).end()
      }),
    ])
    assert.equal((await get(`${url}/cas/${sha256(bytes)}`)).status, 503)
    isBusy = false
    assert.deepEqual(await get(`${url}/cas/${sha256(bytes)}`), {
      status: 200,
      bytes: Buffer.from(bytes),
    })
  })

test('pull-through: no blob is reported as absent while all origins are down', async (context) => {
  const bytes = text('later')
  const upstream = origin(bytes)
  let isDown = true
  const { url } = await openMirror(context, [
    await serve(context, (incoming, response) =>
      isDown ? void response.destroy() : upstream.listener(incoming, response),
    ),
  ])
  for (const method of ['GET', 'HEAD'] as const) {
    const { statusCode, body } = await request(`${url}/cas/${sha256(bytes)}`, { method })
    await body.dump()
    assert.equal(statusCode, 503, method)
  }
  isDown = false
  assert.deepEqual((await get(`${url}/cas/${sha256(bytes)}`)).bytes, Buffer.from(bytes))
  assert.equal((await get(`${url}/cas/${sha256('absent')}`)).status, 404)
})

test("pull-through: an origin's error is no 404, and is not remembered", async (context) => {
  const bytes = text('later')
  const upstream = origin(bytes)
  let status: number | undefined
  const { url } = await openMirror(context, [
    await serve(context, (incoming, response) =>
      status === undefined
        ? upstream.listener(incoming, response)
        : void response.writeHead(status).end(),
    ),
  ])
  for (status of [500, 502, 503, 504])
    assert.equal((await get(`${url}/cas/${sha256(bytes)}`)).status, 503, String(status))
  status = undefined
  assert.deepEqual((await get(`${url}/cas/${sha256(bytes)}`)).bytes, Buffer.from(bytes))
})

test('pull-through: a 404 and a size do not wait for a download slot', async (context) => {
  const blobs = Array.from({ length: 65 }, (_, at) => bytesOf(100_000, at + 1))
  const released = Promise.withResolvers<void>()
  context.after(() => released.resolve())
  const byDigest = new Map(blobs.map((bytes) => [sha256(bytes), bytes]))
  const source: BlobSource = {
    name: 'slow',
    kind: 'mirror',
    sizeOf: async (digest) => byDigest.get(digest)?.byteLength,
    fetch: async ({ digest }) =>
      (async function* () {
        await released.promise
        yield byDigest.get(digest) ?? assert.fail()
      })(),
  }
  const { url, mirror } = await openMirror(context, [source], new StepClock())
  const sizes = [...byDigest.keys()].map((digest) => mirror.sizeOf(digest, { willRead: true }))
  assert.deepEqual(new Set(await Promise.all(sizes)), new Set([100_000]))
  assert.equal((await get(`${url}/cas/${sha256('absent')}`)).status, 404)
  released.resolve()
  for (const [digest, bytes] of byDigest)
    assert.deepEqual((await get(`${url}/cas/${digest}`)).bytes, Buffer.from(bytes))
})
