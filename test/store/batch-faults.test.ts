/**
 * Seeded faults in the transfer of many small files. After each, every listed blob has its digest, and the next download
 * moves only the rest. MESH_BATCH_SEEDS sets the number of seeds.
 */
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { test, type TestContext } from 'node:test'
import { systemClock } from '../../src/base/clock.ts'
import { diskSpaceOfStatfs } from '../../src/io/fs/disk-space.ts'
import { SourceError, type BlobSource } from '../../src/store/blob-source.ts'
import { openCasLink } from '../../src/store/cas-link.ts'
import { SourceHealth } from '../../src/store/fetch/source-health.ts'
import { openFetcher } from '../../src/store/fetcher.ts'
import { openFsBlobStore, type FsBlobStore } from '../../src/store/fs-blob-store.ts'
import { FsLayout } from '../../src/store/fs/layout.ts'
import { casRoutes } from '../../src/store/http-routes.ts'
import { openHttpSource } from '../../src/store/http-source.ts'
import { encodeBlobHeader } from '../../src/wire/blobs/blob-batch.ts'
import { decodeCasFrame, encodeCasMessage } from '../../src/wire/blobs/cas-messages.ts'
import { isDigest, sha256, type BlobRef } from '../../src/wire/core/digest.ts'
import { encodeTree } from '../../src/wire/core/tree.ts'
import { bytesOf } from '../contract/blob-store.ts'
import { sampleOf, seedsOf } from '../support/sample.ts'
import { serve } from './serve.ts'
import { log, memoryChannels, never, random, temporaryDirectory } from './support.ts'

const SEEDS = seedsOf(Number(process.env['MESH_BATCH_SEEDS'] ?? sampleOf(2)))
const FAULTS = ['cut', 'corrupt', 'truncate'] as const
type Fault = (typeof FAULTS)[number]
const clock = systemClock()

/** A number from 0 to 1 that depends only on the words. */
const draw = (...words: readonly unknown[]): number =>
  Number.parseInt(sha256(words.join(' ')).slice(0, 8), 16) / 2 ** 32

const open = (directory: string, more = {}): Promise<FsBlobStore> =>
  openFsBlobStore({ clock, log, ...more }, { directory, floorBytes: 0 })

interface Holder extends AsyncDisposable {
  readonly store: FsBlobStore
  readonly tree: { readonly kind: 'dir' } & BlobRef
  readonly files: readonly BlobRef[]
}

/** A store with a directory of files of up to 64 KiB, 4 KiB on average. */
async function openHolder(seed: number, count: number): Promise<Holder> {
  const stack = new AsyncDisposableStack()
  const store = stack.use(await open(stack.use(temporaryDirectory()).path))
  const files = await Promise.all(
    Array.from({ length: count }, (_, at) =>
      store.put(bytesOf(8 + Math.floor(65_536 * draw(seed, at) ** 15), seed * count + at)),
    ),
  )
  const entries = files.map((ref, at) => ({
    name: `${at}`.padStart(6, '0'),
    entry: { kind: 'file' as const, ...ref, executable: false },
  }))
  const tree = { kind: 'dir' as const, ...(await store.put(encodeTree(entries))) }
  return { store, tree, files, [Symbol.asyncDispose]: () => stack.disposeAsync() }
}

function serveStore(t: TestContext, store: FsBlobStore): Promise<string> {
  const routes = casRoutes({ store, actions: { find: async () => undefined }, log })
  return serve(t, (request, response) => void routes(request, response))
}

async function overHttp(t: TestContext, store: FsBlobStore): Promise<BlobSource> {
  const source = openHttpSource({ clock }, { url: await serveStore(t, store), kind: 'peer' })
  t.after(() => source[Symbol.asyncDispose]())
  return source
}

/** Returns what arrives of each piece of a stream with a fault at one byte, and whether the stream ends there. */
function spoiler(fault: Fault, atBytes: number) {
  let offset = 0
  return (piece: Uint8Array): { bytes: Uint8Array; isEnd: boolean } => {
    const at = atBytes - offset
    offset += piece.byteLength
    if (at < 0 || at >= piece.byteLength) return { bytes: piece, isEnd: false }
    if (fault !== 'corrupt') return { bytes: piece.subarray(0, at), isEnd: true }
    return { bytes: piece.map((byte, index) => (index === at ? ~byte : byte)), isEnd: false }
  }
}

/** The fault is in the decoded batch. */
async function faultyHttp(t: TestContext, { store }: Holder, fault: Fault, atBytes: number) {
  const source = await overHttp(t, store)
  const spoil = spoiler(fault, atBytes)
  return {
    name: 'faulty',
    kind: 'peer',
    fetch: async () => undefined,
    async *fetchMany(refs, options) {
      for await (const piece of source.fetchMany?.(refs, options) ?? []) {
        const { bytes, isEnd } = spoil(piece)
        yield bytes
        if (isEnd && fault === 'cut') throw new SourceError('failed', 'connection reset')
        if (isEnd) return
      }
    },
  } satisfies BlobSource
}

/** The fault is in the zstd frames. */
async function faultyLink(t: TestContext, { store }: Holder, fault: Fault, atBytes: number) {
  const [near, far] = memoryChannels()
  const send = far.send.bind(far)
  const spoil = spoiler(fault, atBytes)
  far.send = async (frame) => {
    const message = decodeCasFrame(frame)
    if (message?.type !== 'batchReply') return send(frame)
    const { bytes, isEnd } = spoil(message.bytes)
    const isLast = message.isLast || (isEnd && fault === 'truncate')
    await send(encodeCasMessage({ ...message, bytes: new Uint8Array(bytes), isLast }))
    if (isEnd && fault === 'cut') far.close()
  }
  const link = openCasLink({ channel: near, clock, log }, {})
  openCasLink({ channel: far, clock, log }, { store })
  t.after(() => link.close())
  const fetchMany = link.source.fetchMany?.bind(link.source) ?? assert.fail()
  return { name: 'faulty', kind: 'peer', fetch: async () => undefined, fetchMany } as const
}

async function assertIntact(store: FsBlobStore, directory: string): Promise<void> {
  const layout = new FsLayout(directory)
  for await (const { digest } of store.list())
    assert.equal(sha256(readFileSync(layout.blob(digest))), digest)
  assert.deepEqual(readdirSync(layout.temporary), [])
  assert.equal(store.space().reservedBytes, 0)
}

async function assertResumes(t: TestContext, holder: Holder, store: FsBlobStore, path: string) {
  await assertIntact(store, path)
  const restBytes = holder.store.stats().bytes - store.stats().bytes
  const fetcher = openFetcher({ store, clock, log, random })
  await fetcher.fetchTrees([holder.tree], {
    hints: [await overHttp(t, holder.store)],
    signal: never,
  })
  assert.equal(fetcher.totals.peer, restBytes)
  assert.deepEqual(store.stats(), holder.store.stats())
  await assertIntact(store, path)
}

for (const [route, connect] of [
  ['HTTP', faultyHttp],
  ['a link', faultyLink],
] as const)
  test(`batch over ${route}: a cut, corrupt or truncated stream keeps the blobs before the fault`, async (t) => {
    for (const seed of SEEDS) {
      await using holder = await openHolder(seed, 600)
      const totalBytes = holder.files.reduce((sum, { size }) => sum + size, 0)
      for (const fault of FAULTS) {
        using directory = temporaryDirectory()
        await using store = await open(directory.path)
        const atBytes = Math.floor(totalBytes * draw(seed, route, fault))
        const hints = [await connect(t, holder, fault, atBytes)]
        const what = `seed ${seed}: ${fault} at byte ${atBytes}`
        await assert.rejects(
          openFetcher({ store, clock, log, random }).fetchAll(holder.files, {
            hints,
            signal: never,
          }),
          { code: 'MESH0501' },
          what,
        )
        // The blob with the fault is lost, or its block of zstd. Each blob has a head of 40 bytes.
        const keptBytes = store.stats().bytes + 40 * store.stats().count
        assert(keptBytes >= atBytes - 256 * 1024, `${what}: ${keptBytes} bytes were kept`)
        await assertResumes(t, holder, store, directory.path)
      }
    }
  })

test('batch: a disk that fills in the middle fails the download, which resumes once there is room @root', async (t) => {
  for (const seed of SEEDS) {
    await using holder = await openHolder(seed, 1500)
    using directory = temporaryDirectory()
    const { path } = directory
    if (spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=32m', 'none', path]).status !== 0)
      return t.skip('a tmpfs cannot be mounted here: run as root')
    try {
      // The disk reports more room than it has, so the writes themselves fail.
      const measureDisk = async () => ({ totalBytes: 1e12, freeBytes: 1e12 })
      await using store = await open(path, { measureDisk })
      using _ = store.retainers.use([holder.tree])
      const { freeBytes } = diskSpaceOfStatfs(statfsSync(path))
      const leftBytes = Math.floor(3e6 + 4e6 * draw(seed, 'disk'))
      writeFileSync(join(path, 'filler'), Buffer.alloc(freeBytes - leftBytes))
      const hints = [await overHttp(t, holder.store)]
      await assert.rejects(
        openFetcher({ store, clock, log, random }).fetchTrees([holder.tree], {
          hints,
          signal: never,
        }),
        { code: 'MESH0503' },
      )
      rmSync(join(path, 'filler'))
      assert(store.stats().count > 1)
      await assertResumes(t, holder, store, path)
    } finally {
      spawnSync('umount', ['-l', path])
    }
  }
})

test('batch: a receiver that is killed in the middle keeps all blobs that it has reported', async (t) => {
  for (const seed of SEEDS) {
    await using holder = await openHolder(seed, 3000)
    using directory = temporaryDirectory()
    const { digest, size } = holder.tree
    const url = await serveStore(t, holder.store)
    const program = join(import.meta.dirname, 'batch-receiver.ts')
    const child = spawn(process.execPath, [program, directory.path, url, digest, `${size}`], {
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    const exited = once(child, 'exit')
    const killAt = 2 + Math.floor(1500 * draw(seed, 'kill'))
    const reported: string[] = []
    for await (const line of createInterface(child.stdout))
      if (reported.push(line) === killAt) child.kill('SIGKILL')
    await exited
    assert(reported.length >= killAt)
    await using store = await open(directory.path)
    await store.recovered
    assert.deepEqual(
      reported.filter((line) => isDigest(line) && !store.isListed(line)),
      [],
    )
    await assertResumes(t, holder, store, directory.path)
  }
})

test('batch: a reference with the wrong size is a miss, and its honest holder is not blamed', async (t) => {
  await using holder = await openHolder(1, 3)
  const large = await holder.store.put(bytesOf(1_000_000))
  const [near, far] = memoryChannels()
  const link = openCasLink({ channel: near, clock, log }, {})
  openCasLink({ channel: far, clock, log }, { store: holder.store })
  t.after(() => link.close())
  for (const source of [link.source, await overHttp(t, holder.store)])
    for (const size of [10, 500_000]) {
      using directory = temporaryDirectory()
      await using store = await open(directory.path)
      const health = new SourceHealth({ random })
      const fetcher = openFetcher({ store, clock, log, random, health }, { mirrors: [] })
      await assert.rejects(
        fetcher.fetchAll([...holder.files, { ...large, size }], { hints: [source], signal: never }),
        { code: 'MESH0501' },
      )
      assert.equal(health.isBanned(source, clock.nowMs()), false, `${source.name}, ${size} bytes`)
      if (size === 10) assert.deepEqual(await store.missing(holder.files), [])
    }
})

test('batch: the digest of a stored blob with another size is a mismatch', async () => {
  await using holder = await openHolder(1, 1)
  const ref = { ...(holder.files[0] ?? assert.fail()), size: 600_000 }
  await assert.rejects(
    holder.store.putMany([encodeBlobHeader(ref), bytesOf(ref.size)], { format: 'batch' }),
    { code: 'MESH0502' },
  )
})
