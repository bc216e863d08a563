/** A holder reads and compresses a set of files once for all its readers. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { chmodSync, writeFileSync } from 'node:fs'
import { test } from 'node:test'
import { inlineFileWorkers, type FileWorkers } from '../../src/files/threads/file-workers.ts'
import { unzstd } from '../../src/formats/unzstd.ts'
import { streamBatch } from '../../src/store/batch-sender.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { FsLayout } from '../../src/store/fs/layout.ts'
import { sha256, type BlobRef } from '../../src/wire/core/digest.ts'
import { blobsIn } from '../support/batches.ts'
import { rot } from '../support/rot.ts'
import { log, StepClock, temporaryDirectory } from './support.ts'

const fits = (): boolean => true

async function openHolder() {
  const stack = new AsyncDisposableStack()
  const { path } = stack.use(temporaryDirectory())
  const [inline, clock] = [inlineFileWorkers(), new StepClock()]
  let packCount = 0
  const workers: FileWorkers = {
    ...inline,
    start(name, input) {
      if (name === 'pack') packCount++
      return inline.start(name, input)
    },
  }
  const store = stack.use(
    await openFsBlobStore({ clock, log, workers }, { directory: path, floorBytes: 0 }),
  )
  const refs = await Promise.all(
    Array.from({ length: 200 }, (_, at) => store.put(Buffer.alloc(40_000, `file ${at} `))),
  )
  /** Checks that exactly the `expected` blobs arrive, and returns the number of packs that were made. */
  const read = async (asked: readonly BlobRef[], expected = asked): Promise<number> => {
    const before = packCount
    const options = { fits, isCompressed: true, isVerifiedByReceiver: true }
    const digests = asked.map(({ digest }) => digest)
    const blobs = await Array.fromAsync(blobsIn(unzstd(streamBatch(store, digests, options))))
    assert.deepEqual(
      blobs.map(({ bytes }) => sha256(bytes)),
      expected.map(({ digest }) => digest),
    )
    return packCount - before
  }
  const fileOf = (at: number) => new FsLayout(path).blob(refs[at]?.digest ?? assert.fail())
  return { store, clock, refs, read, fileOf, [Symbol.asyncDispose]: () => stack.disposeAsync() }
}

test('packer: readers of nearly the same files share the packs, for a minute', async () => {
  await using holder = await openHolder()
  const { refs, read, clock } = holder
  const [count] = await Promise.all([read(refs), read(refs)])
  assert(count >= 10, `${count} packs`)
  assert.equal(await read(refs), 0)
  assert((await read(refs.toSpliced(100, 1).slice(3))) <= 3)
  clock.step(90_000)
  assert.equal(await read(refs), count)
})

test('packer: the kept packs take at most 24 MiB, and the oldest go first', async () => {
  await using holder = await openHolder()
  const { store, read } = holder
  const refs = await Promise.all(Array.from({ length: 25 }, () => store.put(randomBytes(2 ** 20))))
  assert.equal(await read(refs), 25)
  assert.equal(await read(refs.slice(2)), 0)
  assert.equal(await read(refs.slice(0, 2)), 2)
})

test('packer: a deleted or damaged blob is left out, and the damaged one is dropped', async () => {
  await using holder = await openHolder()
  const { refs, read, clock, store, fileOf } = holder
  await read(refs)
  await store.delete(refs[0]?.digest ?? assert.fail())
  await read(refs, refs.slice(1))
  clock.step(90_000)
  chmodSync(fileOf(1), 0o644)
  writeFileSync(fileOf(1), Buffer.alloc(40_000))
  await read(refs, refs.slice(2))
  clock.step(10 * 60_000)
  rot(fileOf(2))
  await read(refs, refs.slice(3))
  assert.equal(store.stats().count, refs.length - 3)
})

test('packer: readers that keep asking do not keep a pack of damaged bytes alive', async () => {
  await using holder = await openHolder()
  const { refs, clock, store, fileOf } = holder
  const some = refs.slice(0, 10)
  rot(fileOf(0))
  for (let ms = 0; ms <= 12 * 60_000; ms += 30_000) {
    const digests = some.map(({ digest }) => digest)
    await Array.fromAsync(store.pack?.(digests, { format: 'zstd batch', fits }).packs ?? [])
    clock.step(30_000)
  }
  assert.equal(await store.has(refs[0]?.digest ?? assert.fail()), false)
})
