/** Hedging and caching of lookups in upstream binary caches. */
import assert from 'node:assert/strict'
import { generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type RequestListener } from 'node:http'
import { test, type TestContext } from 'node:test'
import { pino } from 'pino'
import { UpstreamCacheClient } from '../../../src/nix/caches/upstreams.ts'
import { fingerprintOf, printNarInfo, signText } from '../../../src/nix/caches/narinfo.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { StepClock } from '../../store/support.ts'

const HASH = '8ajmb8c7is67rp94r0z0nnsq4y5g77hg'

/** The answer of a cache that has the object, and the key that has signed it. */
function described(): { path: string; info: string; key: string } {
  const pair = generateKeyPairSync('ed25519')
  const seed = pair.privateKey.export({ format: 'der', type: 'pkcs8' }).subarray(-32)
  const point = pair.publicKey.export({ format: 'der', type: 'spki' }).subarray(-32)
  const secret = `cache-1:${Buffer.concat([seed, point]).toString('base64')}`
  const object = {
    path: `/nix/store/${HASH}-x`,
    nar: { sha256: sha256('x'), sizeBytes: 1 },
    references: [],
  }
  const signatures = [signText(fingerprintOf(object), secret)]
  const info = printNarInfo({ ...object, url: 'nar/x', compression: 'none', signatures })
  return { path: object.path, info, key: `cache-1:${point.toString('base64')}` }
}

async function serve(t: TestContext, listener: RequestListener): Promise<string> {
  const server = createServer(listener).listen(0, '127.0.0.1')
  t.after(() => server.close())
  await once(server, 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return `http://127.0.0.1:${address.port}/`
}

test('upstreams: a silent cache does not block a hit from the next cache', async (t) => {
  const { path, info, key } = described()
  let isWaiting = false
  const silent = await serve(t, (_, response) => {
    isWaiting = true
    response.once('close', () => (isWaiting = false))
  })
  const good = await serve(t, (_, response) => void response.end(info))
  const clock = new StepClock()
  await using upstreams = new UpstreamCacheClient(
    { clock, log: pino({ enabled: false }) },
    { urls: [silent, good], keys: [key] },
  )
  assert.equal((await clock.run(upstreams.find(HASH), 1))?.path, path)
  assert.equal(isWaiting, true)
})

test('upstreams: cached hits and misses expire', async (t) => {
  const { path, info, key } = described()
  let has = false
  let questions = 0
  const url = await serve(t, (_, response) => {
    questions++
    response.writeHead(has ? 200 : 404).end(has ? info : '')
  })
  const clock = new ManualClock()
  await using upstreams = new UpstreamCacheClient(
    { clock, log: pino({ enabled: false }) },
    { urls: [url], keys: [key] },
  )
  const find = async (): Promise<string | undefined> => (await upstreams.find(HASH))?.path

  assert.equal(await find(), undefined)
  has = true
  clock.step(29_000)
  assert.equal(await find(), undefined)
  assert.equal(questions, 1)
  clock.step(2_000)
  assert.equal(await find(), path)
  has = false
  clock.step(3_500_000)
  assert.equal(await find(), path)
  assert.equal(questions, 2)
  clock.step(200_000)
  assert.equal(await find(), undefined)

  // The cache lists the object but fails to send it.
  has = true
  clock.step(31_000)
  assert.equal(await find(), path)
  upstreams.lacks(HASH)
  assert.equal(await find(), undefined)
})

test("upstreams: a user's cache is skipped with a warning if it never responds, but not for a 503", async (t) => {
  const closing = await serve(t, ({ socket }) => void socket.destroy())
  let status = 404
  const failing = await serve(t, (_, response) => void response.writeHead(status).end())
  const clock = new StepClock()
  const warnings: string[] = []
  await using upstreams = new UpstreamCacheClient(
    {
      clock,
      log: pino({ enabled: false }),
      onUnreachable: ({ message }) => warnings.push(message),
    },
    { urls: [closing, failing], keys: [] },
  )
  assert.equal(await clock.run(upstreams.find(HASH), 100), undefined)
  status = 503
  await assert.rejects(clock.run(upstreams.find('0'.repeat(32)), 100), /HTTP status 503/)
  assert.deepEqual(
    warnings.map((text) => text.includes(closing)),
    [true],
  )
})

test('upstreams: with fallback a failure is a reported miss, which ends when the cache is back', async (t) => {
  const { path, info, key } = described()
  let status = 401
  let questions = 0
  const clock = new ManualClock()
  const url = await serve(t, (_, response) => {
    // The first response takes all the time that there is for retries.
    if (++questions === 1) clock.step(15_000)
    response.writeHead(status).end(info)
  })
  await using upstreams = new UpstreamCacheClient(
    { clock, log: pino({ enabled: false }) },
    { urls: [url], keys: [key] },
  )
  const failures: unknown[] = []
  const find = async (): Promise<string | undefined> =>
    (await upstreams.find(HASH, { fallback: true, onFallback: (error) => failures.push(error) }))
      ?.path

  assert.equal(await find(), undefined)
  assert.match(String(failures[0]), /HTTP status 401/)

  assert.equal(await find(), undefined)
  assert.equal(questions, 1)
  clock.step(5_000)
  assert.equal(await find(), undefined)
  assert.equal(questions, 2)
  status = 200
  clock.step(5_000)
  assert.equal(await find(), path)
  assert.equal(failures.length, 3)
})
