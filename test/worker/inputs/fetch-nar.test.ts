/** Fetching NARs from binary caches that disconnect, serve corrupt data or lack the archive. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, type RequestListener } from 'node:http'
import { test } from 'node:test'
import { fetchNar } from '../../../src/worker/inputs/fetch-nar.ts'
import { blobStreamerOf, streamNar } from '../../../src/nix/archives/nar.ts'
import { nixHash, printNarInfo, type NarInfo } from '../../../src/nix/caches/narinfo.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { lacks } from '../../support/needs.ts'
import { xzWithDictionary } from '../../support/xz-dictionary.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { systemClock } from '../../../src/base/clock.ts'

const clock = systemClock()

const content = Buffer.alloc(3_000_000, 'some content of a file ')
const entry = {
  kind: 'file',
  digest: sha256(content),
  size: content.byteLength,
  executable: false,
} as const
const parts: Buffer[] = []
await streamNar(
  entry,
  blobStreamerOf(async function* () {
    yield content
  }),
  async (piece) => void parts.push(Buffer.from(piece)),
)
const archive = Buffer.concat(parts)
const signal = new AbortController().signal

async function serve(listener: RequestListener) {
  const server = createServer(listener).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return {
    url: `http://127.0.0.1:${address.port}/`,
    [Symbol.asyncDispose]: async () => {
      server.closeAllConnections()
      server.close()
    },
  }
}

const infoAt = (url: string, more: Partial<NarInfo> = {}): NarInfo => ({
  path: '/nix/store/8ajmb8c7is67rp94r0z0nnsq4y5g77hg-x',
  nar: { sha256: sha256(archive), sizeBytes: archive.byteLength },
  references: [],
  url: `${url}nar/x.nar`,
  compression: 'none',
  signatures: [],
  ...more,
})

for (const knowsRanges of [true, false])
  test(`fetch-nar: an interrupted download resumes (ranges: ${knowsRanges})`, async () => {
    const asked: (string | undefined)[] = []
    await using cache = await serve((request, response) => {
      const { range } = request.headers
      asked.push(range)
      const start = knowsRanges ? Number(/\d+/.exec(range ?? '')?.[0] ?? 0) : 0
      response.writeHead(start === 0 ? 200 : 206, { 'content-length': archive.byteLength - start })
      if (asked.length > 2) response.end(archive.subarray(start))
      else response.write(archive.subarray(start, start + 1_000_000), () => response.destroy())
    })
    assert.deepEqual(
      await fetchNar({ clock, store: openMemoryBlobStore() }, infoAt(cache.url), signal),
      entry,
    )
    assert(
      asked.length >= 3 && asked.slice(1).every((range) => /^bytes=[1-9]\d*-$/.test(range ?? '')),
    )
  })

test(
  "fetch-nar: an archive for which xz needs 4 GiB is refused with xz's message @tools",
  { skip: lacks('xz') },
  async () => {
    await using cache = await serve((_, response) => response.end(xzWithDictionary(archive, 32)))
    const info = infoAt(cache.url, { compression: 'xz' })
    await assert.rejects(fetchNar({ clock, store: openMemoryBlobStore() }, info, signal), {
      code: 'MESH0504',
      message: /nar\/x\.nar.*xz says .*The limit is 2.?048 MiB/,
    })
  },
)

test('fetch-nar: a corrupt or missing archive is fetched from another cache', async () => {
  await using good = await serve((request, response) => {
    const info = infoAt('', { url: 'other/place.nar?x=1' })
    response.end(request.url?.endsWith('.narinfo') === true ? printNarInfo(info) : archive)
  })
  await using bad = await serve((request, response) => {
    const isLost = request.url?.includes('lost') === true
    response.statusCode = isLost ? 404 : 200
    response.end(isLost ? '' : archive.map((byte) => (byte === 0x6d ? 0x4d : byte)))
  })
  const store = openMemoryBlobStore()
  const wrong = infoAt(bad.url)
  await assert.rejects(fetchNar({ clock, store }, wrong, signal), {
    code: 'MESH0502',
    message: new RegExp(`${wrong.path}\\) has the sha256 \\w+, expected ${wrong.nar.sha256}`),
  })
  const lost = infoAt(bad.url, { url: `${bad.url}lost` })
  await assert.rejects(fetchNar({ clock, store }, lost, signal), {
    code: 'MESH0504',
    message: /404/,
  })
  for (const info of [wrong, lost])
    assert.deepEqual(
      await fetchNar({ clock, store }, { ...info, caches: [bad.url, good.url] }, signal),
      entry,
    )
  assert.equal(nixHash(wrong.nar).length, 52)
})
