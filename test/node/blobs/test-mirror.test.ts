/** The report of `mesh mirror test` for working and broken mirrors. */
import assert from 'node:assert/strict'
import type { RequestListener } from 'node:http'
import { test, type TestContext } from 'node:test'
import { gzipSync } from 'node:zlib'
import { systemClock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { testMirrors } from '../../../src/node/blobs/test-mirror.ts'
import { casRoutes } from '../../../src/store/http-routes.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { sha256, type Digest } from '../../../src/wire/core/digest.ts'
import type { MirrorTest } from '../../../src/wire/blobs/mirrors.ts'
import { bytesOf, text } from '../../contract/blob-store.ts'
import { serve } from '../../store/serve.ts'
import { log, never } from '../../store/support.ts'

const BYTES = bytesOf(100_000)
const DIGEST = sha256(BYTES)

async function tryOut(
  context: TestContext,
  listener: RequestListener,
  digest?: Digest,
): Promise<MirrorTest> {
  const store = openMemoryBlobStore()
  await store.put(BYTES)
  await store.put(text(''))
  const urls = [`${await serve(context, listener)}/some/place`]
  const deps = { clock: systemClock(), random: systemRandom(), store, urls }
  const [only = assert.fail()] = await testMirrors(
    deps,
    digest === undefined ? {} : { digest },
    never,
  )
  return only
}

/** Returns a handler that serves only the path `where`. */
const serving =
  (where: string, answer: RequestListener): RequestListener =>
  (incoming, response) =>
    incoming.url === where ? answer(incoming, response) : void response.writeHead(404).end()

const SHARDED = `/some/place/cas/sha256/${DIGEST.slice(0, 2)}/${DIGEST}`

test('test-mirror: a mesh node passes, tested with a local or an explicitly named blob', async (context) => {
  const store = openMemoryBlobStore()
  await store.put(BYTES)
  const routes = casRoutes({ store, actions: { find: async () => undefined }, log })
  const listener: RequestListener = (incoming, response) => {
    incoming.url = incoming.url?.replace('/some/place', '')
    void routes(incoming, response)
  }
  for (const digest of [undefined, DIGEST]) {
    const { ok, layout, range, blob, problems, bytesPerS } = await tryOut(context, listener, digest)
    assert.deepEqual(
      { ok, layout, range, blob, problems },
      {
        ok: true,
        layout: 'sharded',
        range: true,
        blob: { digest: DIGEST, size: 100_000 },
        problems: [],
      },
    )
    assert((bytesPerS ?? 0) > 0)
  }
  const absent = await tryOut(context, listener, sha256('absent'))
  assert.deepEqual([absent.ok, absent.problems], [false, ['does not have the blob']])
})

test('test-mirror: a 403 from a private bucket is only a notice, but fails the test if the user named a blob', async (context) => {
  const closed: RequestListener = (_, response) => void response.writeHead(403).end()
  const { ok, notes } = await tryOut(context, closed)
  assert.equal(ok, true)
  assert.match(notes.join(), /^answers 403 for 1 blob of this node: .* let everybody read\. /)
  const named = await tryOut(context, closed, DIGEST)
  assert.equal(named.ok, false)
  assert.match(named.problems.join(), /^answers 403 for the blob: .* let everybody read$/)
})

test('test-mirror: an empty mirror, a flat layout and missing Range support all pass', async (context) => {
  const empty = await tryOut(context, (_, response) => void response.writeHead(404).end())
  assert.deepEqual([empty.ok, empty.layout, empty.blob], [true, null, null])
  assert.match(empty.notes.join(), /^has none of 1 blob of this node: it is empty .* --cid CID$/)
  const flat = await tryOut(
    context,
    serving(`/some/place/cas/${DIGEST}`, (_, response) => void response.end(BYTES)),
  )
  assert.deepEqual([flat.ok, flat.layout, flat.range], [true, 'flat', false])
})

test('test-mirror: a very large blob is checked only by a range request', async (context) => {
  const big = Buffer.alloc(80 * 1024 * 1024)
  const has = serving(SHARDED, (incoming, response) => {
    const isRange = incoming.headers.range !== undefined
    const bytes = isRange ? big.subarray(1, 5) : big
    response.writeHead(isRange ? 206 : 200, { 'content-length': bytes.byteLength })
    response.end(incoming.method === 'HEAD' ? undefined : bytes)
  })
  const { ok, layout, range, blob, problems, notes } = await tryOut(context, has, DIGEST)
  assert.deepEqual([ok, layout, range, blob, problems], [true, 'sharded', true, null, []])
  assert.match(notes.join(), /80 MiB were not compared: name one of at most 64 MiB/)
})

test('test-mirror: each fault of a broken server is reported', async (context) => {
  const wrong = Buffer.from(BYTES)
  wrong[99_999] = (wrong[99_999] ?? 0) ^ 1
  const servers: [string, RequestListener, RegExp, boolean][] = [
    [
      'sends other bytes',
      serving(SHARDED, (_, response) => void response.end(wrong)),
      /sends [0-9a-f]{64} as /,
      true,
    ],
    [
      'sends another part',
      serving(SHARDED, (incoming, response) => {
        if (incoming.headers.range !== undefined) response.writeHead(206)
        response.end(incoming.headers.range === undefined ? BYTES : BYTES.subarray(7, 11))
      }),
      /sends another part/,
      true,
    ],
    [
      'has a page for everything',
      (_, response) => void response.end('<html>'),
      /answers 200, not 404, for a blob that nobody has/,
      true,
    ],
    [
      'compresses',
      serving(
        SHARDED,
        (_, response) =>
          void response.writeHead(200, { 'content-encoding': 'gzip' }).end(gzipSync(BYTES)),
      ),
      /compresses/,
      false,
    ],
    ['fails', (_, response) => void response.writeHead(500).end(), /answers 500, not 404/, false],
    ['breaks off', (_, response) => void response.destroy(), /other side closed|ECONNRESET/, false],
  ]
  for (const [name, listener, expected, isWrong] of servers) {
    const { ok, problems, wrongBytes } = await tryOut(context, listener)
    assert.equal(ok, false, name)
    assert.match(problems.join('\n'), expected, name)
    assert.equal(wrongBytes, isWrong, name)
  }
})

test('test-mirror: uses the credentials in the URL, and measures speed only on a large enough blob', async (context) => {
  const store = openMemoryBlobStore()
  const small = Array.from({ length: 20 }, (_, at) => text(`small ${at}`))
  for (const bytes of [...small, BYTES]) await store.put(bytes)
  const routes = casRoutes({ store, actions: { find: async () => undefined }, log })
  const login = `Basic ${Buffer.from('me:se cret').toString('base64')}`
  const url = await serve(context, (incoming, response) => {
    if (incoming.headers.authorization === login) void routes(incoming, response)
    else response.writeHead(401).end()
  })
  const tryAs = async (user: string, digest?: Digest): Promise<MirrorTest> => {
    const deps = { clock: systemClock(), random: systemRandom(), store, urls: [] }
    const named = {
      url: url.replace('//', `//${user}@`),
      ...(digest === undefined ? {} : { digest }),
    }
    return (await testMirrors(deps, named, never))[0] ?? assert.fail()
  }
  const good = await tryAs('me:se%20cret')
  assert.deepEqual([good.problems, good.blob?.size], [[], BYTES.byteLength])
  assert((good.bytesPerS ?? 0) > 0)
  assert.match(good.url, /^http:\/\/me:\*\*\*@127/)
  assert.equal((await tryAs('me:se%20cret', sha256(small[0] ?? ''))).bytesPerS, null)
  assert.match((await tryAs('me:other')).problems.join(), /^answers 401: it takes another user or/)
})
