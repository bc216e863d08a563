/** Tests `mesh cache go` with failing servers, full disks and concurrent processes. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, globSync, statSync, truncateSync } from 'node:fs'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { openCacheHttpClient } from '../../../src/cli/cache/go/endpoint.ts'
import {
  GO_UPLOAD_FLUSH_MS,
  GO_IDLE_TIMEOUT_MS,
  RemoteCache,
} from '../../../src/cli/cache/go/remote-cache.ts'
import { GoCacheRequestReader } from '../../../src/cli/cache/go/requests.ts'
import { Arguments } from '../../../src/client/invocation/command.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { mountTmpfs, until } from '../../e2e/meshes.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { GoCommand } from '../go-command.ts'
import { Workplace } from '../mesh-process.ts'

type Handler = (request: IncomingMessage, response: ServerResponse) => void

/** A cache `main` that anybody may write. `handle` gets the requests for entries. */
async function serve(handle: Handler): Promise<AsyncDisposable & { url: string; asked: string[] }> {
  const asked: string[] = []
  const server = createServer((request, response) => {
    if (request.url === '/cache/main/') return void response.end('{"mayWrite": true}')
    asked.push(request.method ?? '')
    handle(request, response)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return {
    url: `http://127.0.0.1:${address.port}`,
    asked,
    async [Symbol.asyncDispose]() {
      server.closeAllConnections()
      await server[Symbol.asyncDispose]()
    },
  }
}

/** A cache that has nothing, and keeps nothing. */
const forget: Handler = (request, response) =>
  void request
    .resume()
    .once('end', () => response.writeHead(request.method === 'PUT' ? 200 : 404).end())

test('cache go: requests are parsed for any chunk size, even after an unread body', async () => {
  const value = randomBytes(100)
  const put = (ID: number): string =>
    `{"ID":${ID},"Command":"put","ActionID":"AQI=","BodySize":100}\n\n"${value.toString('base64')}"\n`
  const text = Buffer.from(
    `${put(1)}${put(2)}{"ID":3,"Command":"put"}\n\n{"ID":4,"Command":"close"}\n\n`,
  )
  for (const size of [1, 2, 3, 7, text.byteLength]) {
    const pieces = Array.from({ length: Math.ceil(text.byteLength / size) }, (_, at) =>
      text.subarray(at * size, (at + 1) * size),
    )
    const requests = new GoCacheRequestReader(Readable.from(pieces))
    assert.equal((await requests.next())?.ActionID, '0102')
    assert.deepEqual(await buffer(requests.body()), value)
    assert.equal((await requests.next())?.ID, 2)
    assert.equal((await requests.next())?.ID, 3)
    assert.equal((await buffer(requests.body())).byteLength, 0)
    assert.equal((await requests.next())?.Command, 'close')
    assert.equal(await requests.next(), undefined)
  }
  await assert.rejects(new GoCacheRequestReader(Readable.from([Buffer.from('hello\n')])).next(), {
    code: 'MESH0210',
  })
})

test('cache go: lookups overlap, and a download that is damaged or cut off is a miss', async () => {
  const value = Buffer.from('an object')
  const held: ServerResponse[] = []
  await using server = await serve((request, response) => {
    response.writeHead(200, { etag: `"${sha256(value)}"`, 'content-length': value.byteLength })
    if (request.url?.endsWith(sha256('damaged'))) response.end('an 0bject')
    else if (request.url?.endsWith(sha256('cut')))
      response.write('an', () => response.end().destroy())
    else if (held.push(response) === 20) for (const one of held) one.end(value)
  })
  using place = new Workplace()
  using go = new GoCommand(place.env, 'main', '--url', server.url)
  const found = await Promise.all(Array.from({ length: 20 }, (_, at) => go.get(`action ${at}`)))
  assert.deepEqual(found, Array(20).fill(value))
  assert.deepEqual([await go.get('damaged'), await go.get('cut')], [undefined, undefined])
  assert.match(
    (await go.ask({ Command: 'put', ActionID: 'AQI=', OutputID: 'AQI=' }, value)).Err ?? '',
    /sha256/,
  )
  assert.match((await go.ask({ Command: 'get2' })).Err ?? '', /get2/)
  assert.match(await go.close(), /^mesh cache go main: a damaged download counts as a miss: .*\n$/)
})

test('cache go: a repeatedly failing cache is disabled, with one warning', async () => {
  await using server = await serve((_, response) =>
    response.writeHead(404, { 'mesh-miss': 'no keeper answers' }).end(),
  )
  using place = new Workplace({ MESH_CACHE_URL: server.url })
  using go = new GoCommand(place.env, 'main')
  for (let at = 0; at < 10; at++) assert.equal(await go.get(`action ${at}`), undefined)
  await go.put('a', 'kept here')
  assert.equal(String(await go.get('a')), 'kept here')
  assert.equal(
    await go.close(),
    'mesh cache go main: the cache is not used: no keeper answers (404)\n',
  )
  assert.deepEqual(server.asked, ['GET', 'GET', 'GET'])
})

test('cache go: invalid settings do not fail the build', async () => {
  using place = new Workplace({ MESH_GO_CACHE_SIZE: 'lots' })
  place.env['TMPDIR'] = place.directory
  using go = new GoCommand(place.env, 'main', '--url', 'ftp://cache')
  const path = await go.put('a', 'in a temporary directory')
  assert.equal(String(await go.get('a')), 'in a temporary directory')
  assert.match(
    await go.close(),
    /^.*MESH_GO_CACHE_SIZE=lots.*\n.*--url ftp:\/\/cache: expected https.*\n$/,
  )
  assert.deepEqual([existsSync(path), globSync('mesh-go-*', { cwd: place.directory })], [false, []])
})

test('cache go: objects go to a temporary directory when the disk is full @root', async (t) => {
  await using server = await serve(forget)
  using place = new Workplace({ MESH_CACHE_URL: server.url })
  using small = mountTmpfs(join(place.directory, '.cache'), 'size=1m')
  if (small === undefined) return t.skip('no small file system can be mounted here')
  using go = new GoCommand(place.env, 'main')
  await go.put('large', randomBytes(2_000_000))
  assert.match(
    await go.close(),
    /^.*objects are not kept for later builds: the disk of .* is full\n$/,
  )
  assert.deepEqual(server.asked, ['PUT'])
})

test("cache go: eviction bounds the directory but keeps recent entries and a running build's files", async () => {
  await using server = await serve(forget)
  using place = new Workplace({ MESH_CACHE_URL: server.url, MESH_GO_CACHE_SIZE: '1M' })
  const directory = join(place.directory, '.cache/mesh/go')
  const objects = (): string[] => globSync(join(directory, '*/*/*-object'))
  using slow = new GoCommand(place.env, 'main')
  const needed = await slow.put('slow', 'needed until the end')
  await slow.put('used', 'by every build')
  const build = async (at: number): Promise<void> => {
    using go = new GoCommand(place.env, 'main')
    assert.equal(String(await go.get('used')), 'by every build')
    await go.put(`build ${at}`, randomBytes(600_000))
    assert.equal(await go.close(), '')
  }
  for (let at = 0; at < 4; at++) await build(at)
  assert(existsSync(needed))
  await slow.kill()
  await build(4)
  assert(!existsSync(needed))
  assert.equal(objects().filter((path) => statSync(path).size === 600_000).length, 2)
  assert.deepEqual(globSync(join(directory, '*/runs/*')), [])

  using other = new GoCommand(place.env, 'other')
  assert.equal(await other.get('used'), undefined, 'each cache has its own entries')
  // A run removes old generations until it closes.
  await other.close()
  // As after a power failure.
  for (const path of objects()) truncateSync(path, 1)
  using after = new GoCommand(place.env, 'main')
  assert.equal(await after.get('used'), undefined)
  await after.put('used', 'by every build')
})

/** Opens a remote cache with a manual clock. */
function remoteAt(url: string): { remote: RemoteCache; clock: ManualClock; told: string[] } {
  const clock = new ManualClock()
  const told: string[] = []
  const place = { clock: systemClock(), cwd: '/', env: { MESH_CACHE_URL: url } }
  const open = () => openCacheHttpClient(place, new Arguments(new Map(), ['main']))
  return { remote: new RemoteCache({ clock, open, tell: (text) => told.push(text) }), clock, told }
}

test('cache go: a cache that hangs costs one timeout', async () => {
  await using server = await serve(() => undefined)
  const { remote, clock, told } = remoteAt(server.url)
  const fetch = (action: string) => remote.fetch(action, () => assert.fail('nothing arrives'))
  const lookups = Promise.all(['01', '02'].map(fetch))
  await until('both lookups', async () => server.asked[1])
  clock.step(GO_IDLE_TIMEOUT_MS)
  assert.deepEqual([...(await lookups), await fetch('03')], [undefined, undefined, undefined])
  await remote.close()
  assert.deepEqual(
    [told, server.asked.length],
    [['the cache is not used: it was silent for 10 s'], 2],
  )
})

test('cache go: uploads still pending 30 s after the build are abandoned', async () => {
  const held: ServerResponse[] = []
  await using server = await serve(
    (request, response) => void request.resume().once('end', () => held.push(response)),
  )
  using place = new Workplace()
  const { remote, clock, told } = remoteAt(server.url)
  const object = { path: place.write('object', 'x'), size: 1, digest: sha256('x') }
  for (let at = 0; at < 100; at++) remote.upload(sha256(String(at)), object)
  const closed = remote.close()
  const stepMs = GO_IDLE_TIMEOUT_MS * 0.75
  for (let ms = 0; ms < GO_UPLOAD_FLUSH_MS; ms += stepMs) {
    await until('four uploads', async () => held[3])
    clock.step(stepMs)
    for (const response of held.splice(0)) response.end()
  }
  await closed
  assert.deepEqual(told, ['88 uploads did not finish within 30 s after the build'])
})
