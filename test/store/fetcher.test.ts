/** Tests fetching from corrupt, failing, stalled and slow sources. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemClock, type Clock } from '../../src/base/clock.ts'
import { hashingSink, ingest } from '../../src/files/ingest.ts'
import { SourceError, type BlobSource } from '../../src/store/blob-source.ts'
import type { BlobStore } from '../../src/store/blob-store.ts'
import { openCasLink } from '../../src/store/cas-link.ts'
import type { FetchRelay, LocateSources } from '../../src/store/fetch/source-plan.ts'
import { openFetcher, type Fetcher } from '../../src/store/fetcher.ts'
import { openMemoryBlobStore } from '../support/memory-blob-store.ts'
import { cidOf, sha256, type BlobRef, type Digest } from '../../src/wire/core/digest.ts'
import { encodeTree, type Entry, type TreeEntry } from '../../src/wire/core/tree.ts'
import { bytesOf, refOf, text } from '../contract/blob-store.ts'
import { log, memoryChannels, never, random, StepClock, temporaryDirectory } from './support.ts'
import { join } from 'node:path'
import { mkdirSync, writeFileSync } from 'node:fs'
import { encodeBatch, type BatchBlob } from '../../src/wire/blobs/blob-batch.ts'

/** A source backed by a function, which records its requests. */
class FakeSource implements BlobSource {
  readonly name: string
  readonly kind: 'peer' | 'mirror'
  readonly asked: { digest: Digest; offsetBytes: number }[] = []
  readonly fetchMany?: NonNullable<BlobSource['fetchMany']>
  batches = 0
  readonly #give: (
    ref: BlobRef,
    offsetBytes: number,
    signal: AbortSignal,
  ) => AsyncIterable<Uint8Array> | undefined

  constructor(
    name: string,
    give: (
      ref: BlobRef,
      offsetBytes: number,
      signal: AbortSignal,
    ) => AsyncIterable<Uint8Array> | undefined,
    options: {
      readonly kind?: 'peer' | 'mirror'
      readonly many?: (
        ...args: Parameters<NonNullable<BlobSource['fetchMany']>>
      ) => AsyncIterable<BatchBlob>
    } = {},
  ) {
    this.name = name
    this.kind = options.kind ?? 'peer'
    this.#give = give
    const { many } = options
    if (many !== undefined)
      this.fetchMany = (refs, signal) => {
        this.batches++
        return encodeBatch(many(refs, signal))
      }
  }

  async fetch(
    ref: BlobRef,
    { offsetBytes, signal }: { readonly offsetBytes: number; readonly signal: AbortSignal },
  ): Promise<AsyncIterable<Uint8Array> | undefined> {
    this.asked.push({ digest: ref.digest, offsetBytes })
    return this.#give(ref, offsetBytes, signal)
  }
}

async function* pieces(
  bytes: Uint8Array,
  from = 0,
  to = bytes.byteLength,
): AsyncGenerator<Uint8Array> {
  for (let at = from; at < to; at += 10_000) yield bytes.subarray(at, Math.min(at + 10_000, to))
}
async function* silence(signal: AbortSignal): AsyncGenerator<Uint8Array> {
  await new Promise((_, reject) =>
    signal.addEventListener('abort', () => reject(signal.reason), { once: true }),
  )
  yield new Uint8Array()
}

const BYTES = bytesOf(300_000)
const REF = refOf(BYTES)
const NONE = { local: 0, peer: 0, mirror: 0 }
const good = (name: string, kind: 'peer' | 'mirror' = 'peer') =>
  new FakeSource(name, (_, offsetBytes) => pieces(BYTES, offsetBytes), { kind })
const without = (name: string) => new FakeSource(name, () => undefined)
/** Returns a source that corrupts the byte at offset `from`. */
const lying = (name: string, from = 0) =>
  new FakeSource(name, (_, offsetBytes) => {
    const wrong = Buffer.from(BYTES)
    wrong[from] = (wrong[from] ?? 0) ^ 0xff
    return pieces(wrong, offsetBytes)
  })
const dying = (name: string, at: number) =>
  new FakeSource(name, (_, offsetBytes) =>
    (async function* () {
      yield* pieces(BYTES, offsetBytes, Math.max(at, offsetBytes))
      throw new SourceError('failed', `cable cut at ${at}`)
    })(),
  )
const dead = (name: string, kind: 'peer' | 'mirror' = 'peer') =>
  new FakeSource(name, (_, __, signal) => silence(signal), { kind })

function setUp(
  options: { mirrors?: readonly BlobSource[]; locate?: LocateSources; clock?: Clock } = {},
): {
  store: BlobStore
  fetcher: Fetcher
} {
  const store = openMemoryBlobStore()
  const { mirrors = [], locate, clock = systemClock() } = options
  const deps = { store, clock, log, random, ...(locate === undefined ? {} : { locate }) }
  return { store, fetcher: openFetcher(deps, { mirrors }) }
}

test('fetcher: tries the local store, then hints, then located peers, then mirrors', async () => {
  const mirror = good('mirror', 'mirror')
  let located = 0
  const { store, fetcher } = setUp({
    mirrors: [mirror],
    locate: async (refs) => {
      located++
      return new Map(refs.map(({ digest }) => [digest, [without('located')]]))
    },
  })
  const hint = without('hint')
  assert.deepEqual(await fetcher.fetch(REF, { hints: [hint], signal: never }), {
    ...NONE,
    mirror: 300_000,
  })
  assert.deepEqual([hint.asked.length, located, mirror.asked.length], [1, 1, 1])
  assert.deepEqual(await fetcher.fetch(REF, { hints: [hint], signal: never }), {
    ...NONE,
    local: 300_000,
  })
  assert.deepEqual(fetcher.totals, { peer: 0, mirror: 300_000, wrong: 0 })
  await store.delete(REF.digest)
  const peer = good('peer')
  assert.deepEqual(await fetcher.fetch(REF, { hints: [peer], signal: never }), {
    ...NONE,
    peer: 300_000,
  })
  assert.deepEqual([located, mirror.asked.length], [1, 1])
})

test("fetcher: if no source has the blob, the error lists each source's response", async () => {
  const { fetcher } = setUp({
    mirrors: [
      new FakeSource(
        'http://mirror',
        () => {
          throw new SourceError('failed', 'answered 500')
        },
        { kind: 'mirror' },
      ),
    ],
  })
  await assert.rejects(
    fetcher.fetch(REF, { hints: [without('peer-a'), lying('peer-b')], signal: never }),
    (error: Error) => {
      assert('code' in error && error.code === 'MESH0501')
      assert.match(error.message, new RegExp(cidOf(REF.digest)))
      assert.match(error.message, /peer-a: does not have it/)
      assert.match(error.message, /peer-b: sent wrong bytes/)
      assert.match(error.message, /http:\/\/mirror: answered 500/)
      return true
    },
  )
  await assert.rejects(setUp().fetcher.fetch(REF, { signal: never }), {
    message: /no source is known/,
  })
})

test('fetcher: an empty file needs no source, alone and in a tree', async () => {
  const empty = refOf(new Uint8Array())
  for (const fetchEmpty of [
    (fetcher: Fetcher) => fetcher.fetch(empty, { signal: never }),
    (fetcher: Fetcher) =>
      fetcher.fetchTrees([{ kind: 'file', ...empty, executable: false }], { signal: never }),
  ]) {
    const { store, fetcher } = setUp()
    assert.deepEqual(await fetchEmpty(fetcher), NONE)
    assert.equal(await store.sizeOf(empty.digest), 0)
  }
})

test('fetcher: corrupt data is discarded, and its source is banned with backoff', async () => {
  for (const from of [0, 299_000]) {
    const clock = new StepClock()
    const { store, fetcher } = setUp({ clock })
    const liar = lying('liar', from)
    const honest = good('honest')
    assert.deepEqual(await fetcher.fetch(REF, { hints: [liar, honest], signal: never }), {
      ...NONE,
      peer: 300_000,
    })
    assert.deepEqual(store.stats(), { count: 1, bytes: 300_000 })
    for (const [minutes, asked] of [
      [0, 1],
      [9, 1],
      [2, 2],
      [19, 2],
      [2, 3],
    ] as const) {
      clock.step(minutes * 60_000)
      await store.delete(REF.digest)
      await fetcher.fetch(REF, { hints: [liar, honest], signal: never })
      assert.equal(liar.asked.length, asked)
    }
  }
})

test('fetcher: when a source fails midway, the next source resumes at the same offset', async () => {
  const { store, fetcher } = setUp()
  const second = good('second')
  await fetcher.fetch(REF, { hints: [dying('first', 120_000), second], signal: never })
  assert.deepEqual(second.asked, [{ digest: REF.digest, offsetBytes: 120_000 }])
  assert.deepEqual(await store.read(REF.digest, 300_000), new Uint8Array(BYTES))
  assert.equal(fetcher.totals.peer, 300_000)
})

test('fetcher: an interrupted download resumes from the only source', async () => {
  const { fetcher } = setUp()
  let limit = 0
  const flaky = new FakeSource('flaky', (_, offsetBytes) => {
    limit += 100_000
    const to = limit
    return (async function* () {
      yield* pieces(BYTES, offsetBytes, Math.min(to, 300_000))
      if (to < 300_000) throw new SourceError('failed', 'reset')
    })()
  })
  await fetcher.fetch(REF, { hints: [flaky], signal: never })
  assert.deepEqual(
    flaky.asked.map(({ offsetBytes }) => offsetBytes),
    [0, 100_000, 200_000],
  )
})

test('fetcher: recovers when one of two sources that contributed to a blob sent corrupt data', async () => {
  const { store, fetcher } = setUp()
  const honest = good('honest')
  // The good source fails and the corrupt source resumes, so the digest alone does not show which is at fault.
  const mixed = new FakeSource('breaks once', (_, offsetBytes) =>
    mixed.asked.length === 1 ? dyingPieces(offsetBytes) : pieces(BYTES, offsetBytes),
  )
  const dyingPieces = async function* (offsetBytes: number): AsyncGenerator<Uint8Array> {
    yield* pieces(BYTES, offsetBytes, 100_000)
    throw new SourceError('failed', 'reset')
  }
  const liar = lying('liar', 200_000)
  await fetcher.fetch(REF, { hints: [mixed, liar, honest], signal: never })
  assert.deepEqual(await store.read(REF.digest, 300_000), new Uint8Array(BYTES))
  assert.equal(store.stats().count, 1)
})

test('fetcher: a request to an unresponsive source is hedged after 250 ms', async () => {
  const clock = new StepClock()
  const { fetcher } = setUp({ clock, mirrors: [good('mirror', 'mirror')] })
  const silent = dead('dead')
  await clock.run(fetcher.fetch(REF, { hints: [silent], signal: never }))
  assert(clock.nowMs() >= 250 && clock.nowMs() <= 350, `${clock.nowMs()} ms`)
  // The unresponsive source is now tried last.
  const other = refOf(text('other'))
  const mirror = new FakeSource('other mirror', () => pieces(text('other')), { kind: 'mirror' })
  await fetcher.fetch(other, { hints: [silent, mirror], signal: never })
  assert.equal(silent.asked.length, 1)
})

test('fetcher: if the only source is unresponsive, a relay is used before the timeout', async () => {
  const clock = new StepClock()
  const { fetcher } = setUp({ clock })
  const [laptop, store] = [dead('laptop'), good('store')]
  const asked: (readonly BlobSource[])[] = []
  const relay: FetchRelay & { found: readonly BlobSource[] } = {
    found: [],
    async find(others) {
      asked.push(others)
      relay.found = [store]
      return relay.found
    },
  }
  const options = { hints: [laptop], relay, signal: never }
  const fetched = await clock.run(fetcher.fetch(REF, options))
  assert.deepEqual(fetched, { ...NONE, peer: 300_000 })
  assert.deepEqual(asked, [[laptop]])
  assert(clock.nowMs() <= 500, `${clock.nowMs()} ms`)
  await clock.run(setUp({ clock }).fetcher.fetch(REF, options))
  assert.equal(laptop.asked.length, 1, 'what else is wanted comes from there at once')
})

test('fetcher: a slow source is abandoned only if another source is available', async () => {
  const clock = new StepClock()
  const crawling = () =>
    new FakeSource('slow', (_, offsetBytes) =>
      (async function* () {
        for await (const piece of pieces(BYTES, offsetBytes)) {
          await new Promise<void>((resolve) => void clock.setTimer(1000, resolve))
          yield piece
        }
      })(),
    )
  const fast = good('fast')
  const both = setUp({ clock })
  // This source's first piece is late too, so with a second source hedging alone would avoid it.
  const slow = crawling()
  await clock.run(both.fetcher.fetch(REF, { hints: [slow], signal: never }), 250)
  assert(slow.asked.length >= 1)
  const late = setUp({ clock })
  const atOnce = new FakeSource('slow after the first', (_, offsetBytes) =>
    (async function* () {
      yield BYTES.subarray(offsetBytes, offsetBytes + 10_000)
      yield* (
        (await crawling().fetch(REF, { offsetBytes: offsetBytes + 10_000, signal: never })) ?? []
      )
    })(),
  )
  const startedAtMs = clock.nowMs()
  await clock.run(late.fetcher.fetch(REF, { hints: [atOnce, fast], signal: never }), 250)
  assert(clock.nowMs() - startedAtMs < 5000, `${clock.nowMs() - startedAtMs} ms`)
  assert.equal(fast.asked.length, 1)
  assert((fast.asked[0]?.offsetBytes ?? 0) > 0)
})

test('fetcher: an unmeasured source is tried when the remaining download would take long', async () => {
  const clock = new StepClock()
  const bytes = bytesOf(6_000_000)
  /** Returns a source that sends `byteCount` bytes every 50 ms. */
  const steady = (name: string, byteCount: number) =>
    new FakeSource(name, (_, offsetBytes) =>
      (async function* () {
        for (let at = offsetBytes; at < bytes.byteLength; at += byteCount) {
          await new Promise<void>((resolve) => void clock.setTimer(50, resolve))
          yield bytes.subarray(at, at + byteCount)
        }
      })(),
    )
  const fast = steady('fast', 1_000_000)
  const { fetcher } = setUp({ clock, mirrors: [steady('100 kB/s', 5_000), fast] })
  await clock.run(fetcher.fetch(refOf(bytes), { signal: never }))
  assert(clock.nowMs() < 2_000, `${clock.nowMs()} ms`)
  // With two equally slow sources, as on a shared link, most of the blob is downloaded only once.
  const level = [steady('one', 25_000), steady('two', 25_000)]
  const alike = setUp({ clock, mirrors: level })
  await clock.run(alike.fetcher.fetch(refOf(bytes), { signal: never }))
  assert.deepEqual(
    level.map(({ asked }) => asked.length),
    [1, 1],
  )
  assert(alike.fetcher.totals.mirror < 7_500_000, `${alike.fetcher.totals.mirror} bytes`)
})

test('fetcher: eight concurrent fetches of a blob make one request', async () => {
  const { fetcher } = setUp()
  const origin = good('origin')
  const results = await Promise.all(
    Array.from({ length: 8 }, () => fetcher.fetch(REF, { hints: [origin], signal: never })),
  )
  assert.equal(origin.asked.length, 1)
  assert.equal(results.filter(({ peer }) => peer > 0).length, 1)
})

test('fetcher: when a shared fetch fails, a waiting caller retries with its own sources', async () => {
  const { fetcher } = setUp()
  const starter = new AbortController()
  const first = fetcher.fetch(REF, { hints: [dead('dead')], signal: starter.signal })
  const second = fetcher.fetch(REF, { hints: [good('good')], signal: never })
  const impatient = new AbortController()
  const third = fetcher.fetch(REF, { signal: impatient.signal })
  impatient.abort(new Error('not waiting'))
  await assert.rejects(third, /not waiting/)
  starter.abort(new Error('changed my mind'))
  await assert.rejects(first, /changed my mind/)
  assert((await second).peer > 0)
})

test('fetcher: a peer gets 32 requests for mid-sized blobs at a time, and no more', async () => {
  const { fetcher } = setUp()
  let running = 0
  let most = 0
  const contents = Array.from({ length: 50 }, (_, at) => bytesOf(300_000, at))
  const byDigest = new Map(contents.map((bytes) => [refOf(bytes).digest, bytes]))
  const source = new FakeSource('one', (ref) =>
    (async function* () {
      most = Math.max(most, ++running)
      yield* pieces(byDigest.get(ref.digest) ?? assert.fail())
      running--
    })(),
  )
  const sum = await fetcher.fetchAll(contents.map(refOf), { hints: [source], signal: never })
  assert.deepEqual(sum, { local: 0, peer: 15_000_000, mirror: 0 })
  assert.equal(most, 32)
})

test('fetcher: small blobs are fetched in batches, and missing or corrupt blobs from other sources', async () => {
  const mirror = new FakeSource(
    'mirror',
    (ref) => pieces(contents.get(ref.digest) ?? assert.fail()),
    { kind: 'mirror' },
  )
  const { store, fetcher } = setUp({ mirrors: [mirror] })
  const contents = new Map(
    Array.from({ length: 3000 }, (_, at) => text(`small ${at}`)).map((bytes) => [
      sha256(bytes),
      bytes,
    ]),
  )
  const refs = [...contents.values()].map(refOf)
  const first = refs[0] ?? assert.fail()
  await store.put(contents.get(first.digest) ?? assert.fail())
  const peer = new FakeSource('peer', () => undefined, {
    async *many(wanted) {
      for (const [at, ref] of wanted.entries())
        if (at % 100 !== 99) yield { ref, bytes: contents.get(ref.digest) ?? assert.fail() }
    },
  })
  const sum = await fetcher.fetchAll([...refs, ...refs], { hints: [peer], signal: never })
  assert.deepEqual(await store.missing(refs), [])
  assert.equal(peer.batches, 3)
  assert.equal(peer.asked.length, 0, 'it was not asked again for what it did not give')
  assert.equal(mirror.asked.length, 10 + 10 + 9)
  assert.equal(sum.local, first.size)
  assert.equal(
    sum.local + sum.peer + sum.mirror,
    refs.reduce((total, { size }) => total + size, 0),
  )

  const other = setUp({ mirrors: [mirror] })
  const liar = new FakeSource('liar', () => undefined, {
    async *many(wanted) {
      for (const ref of wanted) yield { ref, bytes: new Uint8Array(ref.size) }
    },
  })
  await other.fetcher.fetchAll(refs, { hints: [liar], signal: never })
  assert.deepEqual(await other.store.missing(refs), [])
  assert(liar.batches <= 3)
  assert.equal(liar.asked.length, 0)
})

test('fetcher: concurrent fetches of the same batch download it once', async () => {
  const { fetcher } = setUp()
  const contents = new Map(
    Array.from({ length: 500 }, (_, at) => text(`shared ${at}`)).map((bytes) => [
      sha256(bytes),
      bytes,
    ]),
  )
  const refs = [...contents.values()].map(refOf)
  const peer = new FakeSource('peer', () => undefined, {
    async *many(wanted) {
      for (const ref of wanted) yield { ref, bytes: contents.get(ref.digest) ?? assert.fail() }
    },
  })
  await Promise.all([1, 2, 3].map(() => fetcher.fetchAll(refs, { hints: [peer], signal: never })))
  assert.equal(
    fetcher.totals.peer,
    refs.reduce((total, { size }) => total + size, 0),
  )
})

test('fetcher: an abort rejects immediately and releases all resources', async () => {
  const { fetcher } = setUp()
  for (let round = 0; round < 20; round++) {
    const controller = new AbortController()
    const fetching = fetcher.fetch(REF, { hints: [dead('dead')], signal: controller.signal })
    controller.abort(new Error(`left ${round}`))
    await assert.rejects(fetching, new RegExp(`left ${round}`))
  }
  assert((await fetcher.fetch(REF, { hints: [good('good')], signal: never })).peer > 0)
})

test('fetcher: a full disk fails with MESH0503, without a retry', async () => {
  const store = openMemoryBlobStore({ bytesMax: 100_000 })
  const fetcher = openFetcher({ store, clock: systemClock(), log, random })
  const source = good('good')
  await assert.rejects(fetcher.fetch(REF, { hints: [source], signal: never }), { code: 'MESH0503' })
  assert.equal(source.asked.length, 1)
})

test('fetcher: a reference with the wrong size fails with the actual size', async () => {
  const { store, fetcher } = setUp()
  await store.put(BYTES)
  await assert.rejects(fetcher.fetch({ ...REF, size: 5 }, { signal: never }), {
    code: 'MESH0501',
    message: /has 300000 bytes, not 5/,
  })
})

/** Returns a source that reads from `store` over an in-memory link. */
function remote(store: BlobStore): { source: BlobSource; frames: () => number; kill: () => void } {
  const [near, far] = memoryChannels()
  const link = openCasLink({ channel: near, clock: systemClock(), log }, {})
  openCasLink({ channel: far, clock: systemClock(), log }, { store })
  return { source: link.source, frames: () => near.sent.frames, kill: () => far.close() }
}

async function ingestInto(store: BlobStore, path: string): Promise<Entry> {
  return ingest(
    hashingSink(async ({ ref, open }) => void (await store.put(open(), ref))),
    path,
  )
}

test('fetcher: a tree of 3,000 files takes few messages, and a refetch requests only missing blobs', async () => {
  using directory = temporaryDirectory()
  for (let dir = 0; dir < 30; dir++) {
    mkdirSync(join(directory.path, `d${dir}`))
    for (let file = 0; file < 100; file++)
      writeFileSync(join(directory.path, `d${dir}/f${file}`), `${dir} ${file}`)
  }
  const origin = openMemoryBlobStore()
  const entry = await ingestInto(origin, directory.path)
  const { source, frames } = remote(origin)
  const { store, fetcher } = setUp()
  const sum = await fetcher.fetchTrees([entry], { hints: [source], signal: never })
  assert.deepEqual(store.stats(), origin.stats())
  assert.deepEqual(sum, { local: 0, peer: origin.stats().bytes, mirror: 0 })
  assert(frames() < 13, `${frames()} frames`)
  const before = frames()
  await store.delete(sha256('7 7'))
  assert.equal((await fetcher.fetchTrees([entry], { hints: [source], signal: never })).peer, 3)
  assert(frames() - before <= 3)
})

test('fetcher: many trees are fetched with one batch per level', async () => {
  const origin = openMemoryBlobStore()
  const directoryOf = async (name: string, entry: TreeEntry['entry']) =>
    ({ kind: 'dir', ...(await origin.put(encodeTree([{ name, entry }]))) }) as const
  const entries = []
  for (let at = 0; at < 100; at++) {
    const source = await origin.put(text(`unit ${at}`))
    const src = await directoryOf('unit.c', { kind: 'file', ...source, executable: false })
    entries.push(await directoryOf('src', src))
  }
  const peer = new FakeSource('peer', () => undefined, {
    async *many(wanted) {
      for (const ref of wanted)
        yield { ref, bytes: (await origin.read(ref.digest, ref.size)) ?? assert.fail() }
    },
  })
  const { store, fetcher } = setUp()
  await fetcher.fetchTrees(entries, { hints: [peer], signal: never })
  assert.deepEqual(store.stats(), origin.stats())
  assert.deepEqual([peer.batches, peer.asked.length], [3, 0])
})

test("fetcher: a directory's contents are fetched even if an earlier file has the same bytes as its tree", async () => {
  const origin = openMemoryBlobStore()
  const inside = { kind: 'file', ...(await origin.put(text('inside'))), executable: false } as const
  const listing = await origin.put(encodeTree([{ name: 'a', entry: inside }]))
  const { store, fetcher } = setUp()
  await fetcher.fetchTrees(
    [
      { kind: 'file', ...listing, executable: false },
      { kind: 'dir', ...listing },
    ],
    { hints: [remote(origin).source], signal: never },
  )
  assert.deepEqual(store.stats(), origin.stats())
})

test('fetcher: a peer that is killed in the middle of a tree is replaced', async () => {
  using directory = temporaryDirectory()
  for (let file = 0; file < 1000; file++)
    writeFileSync(join(directory.path, `f${file}`), bytesOf(2000, file))
  writeFileSync(join(directory.path, 'big'), BYTES)
  const origin = openMemoryBlobStore()
  const entry = await ingestInto(origin, directory.path)
  const first = remote(origin)
  const second = remote(origin)
  const { store, fetcher } = setUp()
  const fetching = fetcher.fetchTrees([entry], {
    hints: [first.source, second.source],
    signal: never,
  })
  while (store.stats().count < 300) await new Promise(setImmediate)
  first.kill()
  await fetching
  assert.deepEqual(store.stats(), origin.stats())
})

test('fetcher: a malformed, oversized or too deep tree is rejected', async () => {
  const { store, fetcher } = setUp()
  const bytes = text('no tree')
  await store.put(bytes)
  await assert.rejects(fetcher.fetchTrees([{ kind: 'dir', ...refOf(bytes) }], { signal: never }), {
    code: 'MESH0210',
  })
  await assert.rejects(
    fetcher.fetchTrees([{ kind: 'dir', digest: sha256('x'), size: 2 ** 40 }], { signal: never }),
    (error: Error) => 'code' in error && (error.code === 'MESH0210' || error.code === 'MESH0501'),
  )
  // Exceed the maximum tree depth.
  let child: TreeEntry[] = []
  for (let depth = 0; depth < 130; depth++) {
    const ref = await store.put(encodeTree(child))
    child = [{ name: 'd', entry: { kind: 'dir', ...ref } }]
  }
  await assert.rejects(fetcher.fetchTrees([child[0]?.entry ?? assert.fail()], { signal: never }), {
    code: 'MESH0210',
  })
})

test('fetcher: gives up on a tree that the store keeps losing', async () => {
  const listing = encodeTree([])
  const ref = refOf(listing)
  const { store, fetcher } = setUp()
  const source = new FakeSource('peer', () => pieces(listing))
  store.read = async (digest) => void (await store.delete(digest))
  await assert.rejects(
    fetcher.fetchTrees([{ kind: 'dir', ...ref }], { hints: [source], signal: never }),
    { code: 'MESH0503', message: /the store lost it each time/ },
  )
  assert.equal(source.asked.length, 4)
})
