/** A blob is read while it arrives. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { readGrowingBlob } from '../../../src/store/partial/growing-blob.ts'
import { refOfBytes } from '../../../src/wire/core/digest.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'

const MIB = 2 ** 20
const BLOB = randomBytes(3 * MIB)

/** Lets the first of three chunks arrive, and checks that the reader gets it. */
async function begin() {
  const store = openMemoryBlobStore()
  const download = Promise.withResolvers<unknown>()
  const listeners: ((chunk: number) => void)[] = []
  const partial: Omit<Parameters<typeof readGrowingBlob>[1], 'missingCount'> & {
    missingCount: number
  } = {
    ref: refOfBytes(BLOB),
    missingCount: 3,
    read: async (at, length) =>
      at + length <= (3 - partial.missingCount) * MIB ? BLOB.subarray(at, at + length) : undefined,
    onChunk(listener) {
      listeners.push(listener)
      return new DisposableStack()
    },
  }
  const reader = readGrowingBlob({ clock: new ManualClock(), store }, partial, download.promise)
  const first = reader.next()
  await nextTurn()
  partial.missingCount--
  for (const listener of listeners) listener(0)
  assert.ok(BLOB.subarray(0, MIB).equals((await first).value))
  return { store, download, rest: Array.fromAsync(reader) }
}

test('growing blob: the store supplies what the chunked download did not get', async () => {
  const { store, download, rest } = await begin()
  download.resolve(store.put(BLOB))
  assert.ok(BLOB.subarray(MIB).equals(Buffer.concat(await rest)))
})

test('growing blob: a failed download ends a waiting reader', async () => {
  const { download, rest } = await begin()
  await nextTurn()
  download.reject(new Error('no source'))
  await assert.rejects(rest, /no source/)
})
