/** Tests the store on a really full disk: a small tmpfs, if mounting is permitted. @root */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdirSync, readdirSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../src/base/clock.ts'
import { openBlobIndex } from '../../src/store/blob-index.ts'
import { diskSpaceOfStatfs } from '../../src/io/fs/disk-space.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { RowDatabase } from '../../src/store/caches/row-database.ts'
import { CACHE_DB_OPTIONS, openLevel } from '../../src/store/open-level.ts'
import { sha256, type BlobRef } from '../../src/wire/core/digest.ts'
import { bytesOf, inPieces, readAll, refOf } from '../contract/blob-store.ts'
import { StoreSpaceMonitor } from '../../src/node/machine/store-space-monitor.ts'
import { log, StepClock, temporaryDirectory } from './support.ts'

const HOUR_MS = 60 * 60_000

/** Defines a test that runs on a tmpfs of `sizeBytes`, and is skipped if the mount fails. */
function onSmallDisk(sizeBytes: number, what: string, run: (path: string) => Promise<void>): void {
  test(what, async (context) => {
    using directory = temporaryDirectory()
    const options = `size=${sizeBytes},mode=755`
    const mounted = spawnSync('mount', ['-t', 'tmpfs', '-o', options, 'none', directory.path])
    if (mounted.status !== 0) {
      context.skip('a tmpfs cannot be mounted here: run as root')
      return
    }
    try {
      await run(directory.path)
    } finally {
      assert.equal(spawnSync('umount', [directory.path]).status, 0)
    }
  })
}

/** Fills the disk until only `leftBytes` are free. */
function fillUp(path: string, leftBytes: number): void {
  const { freeBytes } = diskSpaceOfStatfs(statfsSync(path))
  writeFileSync(join(path, 'filler'), Buffer.alloc(freeBytes - leftBytes))
}

onSmallDisk(8e6, 'full-disk: a put fails cleanly, and the store recovers', async (directory) => {
  {
    await using store = await openFsBlobStore({ clock: systemClock(), log }, { directory })
    const small = await store.put(bytesOf(100_000))
    using _ = store.retainers.use([{ ...small, kind: 'file' }])
    await assert.rejects(store.put(inPieces(bytesOf(10_000_000))), { code: 'MESH0503' })
    await assert.rejects(store.put(bytesOf(10_000_000)), { code: 'MESH0503' })
    assert.deepEqual(readdirSync(join(directory, 'tmp')), [])
    assert.deepEqual(Buffer.from((await store.read(small.digest, 100_000)) ?? []), bytesOf(100_000))
    await store.put(bytesOf(1_000_000))
  }
  await using store = await openFsBlobStore({ clock: systemClock(), log }, { directory })
  assert.equal(store.stats().count, 2)
})

onSmallDisk(
  24e6,
  'full-disk: a put evicts idle blobs, even if the free space was misreported',
  async (directory) => {
    const clock = new StepClock()
    await using store = await openFsBlobStore(
      // Report far more free space than there is.
      { clock, log, measureDisk: async () => ({ totalBytes: 1e12, freeBytes: 1e12 }) },
      { directory, floorBytes: 0 },
    )
    const idle = [await store.put(bytesOf(4e6, 1)), await store.put(bytesOf(4e6, 2))]
    clock.step(2 * HOUR_MS)
    const kept = await store.put(bytesOf(4e6, 3))
    fillUp(directory, 1e6)
    const bytes = bytesOf(3e6, 4)
    await store.put(bytes)
    assert.deepEqual(await readAll(await store.open(refOf(bytes).digest)), bytes)
    const isHere = (refs: readonly BlobRef[]): Promise<boolean[]> =>
      Promise.all(refs.map(({ digest }) => store.has(digest)))
    assert.equal((await isHere(idle)).filter(Boolean).length, 1)
    // A stream cannot be replayed, so the first put fails. The second uses the space that was freed.
    const stream = bytesOf(4e6, 5)
    await assert.rejects(store.put(inPieces(stream), refOf(stream)), { code: 'MESH0503' })
    await store.put(inPieces(stream), refOf(stream))
    assert.deepEqual(await isHere([...idle, kept]), [false, false, true])
    await assert.rejects(store.put(bytesOf(10e6, 6)), { code: 'MESH0503' })
    assert.deepEqual(await store.missing([kept, refOf(bytes), refOf(stream)]), [])
    assert.deepEqual(readdirSync(join(directory, 'tmp')), [])
  },
)

onSmallDisk(
  64e6,
  'full-disk: blobs are evicted although another program has left no byte for the index',
  async (directory) => {
    const clock = new StepClock()
    await using store = await openFsBlobStore({ clock, log }, { directory })
    const refs: BlobRef[] = []
    for (let at = 0; at < 300; at++) refs.push(await store.put(bytesOf(100_000, at + 1)))
    await store.sync(refs)
    fillUp(directory, 0)
    using _ = await store.admitBuild(1)
    assert(statfsSync(directory).bavail * 4096 >= 16e6)
    await store.put(bytesOf(1000))
    assert.equal(store.space().state, 'ok')
    assert(store.stats().count > 100)
  },
)

onSmallDisk(40e6, 'full-disk: the index recovers when space is freed', async (directory) => {
  const options = { directory: join(directory, 'index') }
  const record = { sizeBytes: 1, usedAtMs: 1, isSynced: false, checkedAtMs: 1 }
  let at = 0
  const { index } = await openBlobIndex({ log }, options)
  const fill = async (count: number): Promise<void> => {
    for (const end = at + count; at < end; at++) {
      index.set(sha256(String(at)), record)
      await index.settle()
    }
    await index.sync()
  }
  await fill(1_000)
  // Leave enough space for LevelDB's log but not for its compaction, after which LevelDB rejects all writes.
  fillUp(directory, 5e6)
  await assert.rejects(fill(200_000), { code: 'MESH0503' })
  await assert.rejects(fill(1), { code: 'MESH0503' })
  assert.deepEqual(index.find(sha256('0')), record)
  rmSync(join(directory, 'filler'))
  await fill(1_000)
  assert.deepEqual(index.stats(), { count: at, bytes: at })
  await index.close()
  const again = await openBlobIndex({ log }, options)
  assert.equal(again.isNew, false)
  assert.deepEqual(again.index.stats(), { count: at, bytes: at })
  assert.equal((await again.index.unsynced()).length, at)
  await again.index.close()
})

onSmallDisk(40e6, 'full-disk: the index answers reads while it recovers', async (directory) => {
  const record = { sizeBytes: 1, usedAtMs: 1, isSynced: false, checkedAtMs: 1 }
  const options = { directory: join(directory, 'index') }
  const digests = Array.from({ length: 30_000 }, (_, at) => sha256(String(at)))
  const first = await openBlobIndex({ log }, options)
  for (const digest of digests) first.index.set(digest, record)
  await first.index.close()
  const { index } = await openBlobIndex({ log }, options)
  try {
    const late = sha256('late')
    index.set(late, record)
    await index.flush()
    let addedCount = 0
    // A compaction may take or free space at any time, so the disk is filled before each write.
    const writeUntilFull = async (): Promise<never> => {
      for (;;) {
        const filler = `of=${join(directory, 'filler')}`
        spawnSync('dd', ['if=/dev/zero', filler, 'bs=4096', 'oflag=append', 'conv=notrunc'])
        for (let at = 0; at < 1_000; at++) index.set(sha256(`more ${addedCount++}`), record)
        await index.flush()
      }
    }
    await assert.rejects(writeUntilFull, { code: 'MESH0503' })
    rmSync(join(directory, 'filler'))
    const flush = { isOver: false }
    const flushing = index.flush().finally(() => (flush.isOver = true))
    for (let at = 0; !flush.isOver; at++) {
      assert.deepEqual(index.find(digests[at % digests.length] ?? late), record)
      assert.equal(index.find(sha256(`absent ${at}`)), undefined)
      await new Promise(setImmediate)
    }
    await flushing
    assert.equal((await index.unsynced()).length, 30_001 + addedCount)
    assert(!readdirSync(options.directory).includes('standby'))
  } finally {
    await index.close()
  }
})

onSmallDisk(
  40e6,
  'full-disk: a write succeeds after a compaction has failed unnoticed',
  async (directory) => {
    const db = await openLevel({ directory: join(directory, 'rows'), ...CACHE_DB_OPTIONS })
    await using rows = new RowDatabase(db)
    await rows.transact((changes) => changes.set('early', bytesOf(500_000)))
    fillUp(directory, 0)
    assert('compactRange' in db && typeof db.compactRange === 'function')
    await db.compactRange(Buffer.of(0), Buffer.of(255))
    rmSync(join(directory, 'filler'))
    const write = { isOver: false }
    const writing = rows
      .transact((changes) => changes.set('late', bytesOf(1)))
      .finally(() => (write.isOver = true))
    while (!write.isOver) {
      assert.equal(rows.get('early')?.byteLength, 500_000)
      assert.equal((await rows.range({ prefix: 'e', countMax: 2 })).length, 1)
    }
    await writing
    assert.equal(rows.get('late')?.byteLength, 1)
  },
)

onSmallDisk(
  64e6,
  'full-disk: with few inodes, trees and blobs go, and then the store is full',
  async (directory) => {
    assert.equal(spawnSync('mount', ['-o', 'remount,nr_inodes=1000', directory]).status, 0)
    const clock = new StepClock()
    await using store = await openFsBlobStore({ clock, log }, { directory })
    using monitor = new StoreSpaceMonitor(store, '/data')
    const useInodes = (name: string, left: number): void => {
      mkdirSync(join(directory, name))
      for (let free = statfsSync(directory).ffree; free > left; free--)
        mkdirSync(join(directory, name, `${free}`))
    }
    const remove = (name: string): void =>
      rmSync(join(directory, name), { recursive: true, force: true })
    const until = async (isDone: () => boolean): Promise<void> => {
      while (!isDone()) {
        clock.step(30_000)
        await store.usage()
      }
    }
    const hasInodes = (): boolean => statfsSync(directory).ffree >= 50
    using _ = store.onShortage(() => remove('trees'))
    for (let at = 0; at < 30; at++) await store.put(bytesOf(100, at + 1))
    await store.sync([refOf(bytesOf(100, 1))])
    useInodes('trees', 10)
    await until(hasInodes)
    assert.equal(store.stats().count, 30)
    useInodes('others', 40)
    await until(hasInodes)
    assert(store.stats().count > 0 && store.stats().count <= 20)
    useInodes('more', 10)
    await until(() => store.stats().count === 0 && monitor.now.state === 'full')
    assert.match(monitor.now.note, /^\/data has \d\d inodes free: no new jobs until 50 are/)
    remove('others')
    await until(() => monitor.now.state === 'ok')
  },
)
