/** A bucket in memory, and store nodes that use it. */
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { systemRandom } from '../../../src/base/random.ts'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { BucketQuota } from '../../../src/store/bucket/bucket-quota.ts'
import { BucketReader } from '../../../src/store/bucket/bucket-reader.ts'
import { readFromBucket } from '../../../src/store/bucket/bucket-source.ts'
import { BucketView } from '../../../src/store/bucket/bucket-view.ts'
import { BucketWriter } from '../../../src/store/bucket/bucket-writer.ts'
import type { BucketClient } from '../../../src/store/bucket/bucket-client.ts'
import { openPackIndex } from '../../../src/store/bucket/pack-index.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import type { BlobRef } from '../../../src/wire/core/digest.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { log, never, temporaryDirectory } from '../support.ts'

/** `before` runs ahead of each operation, and of each key of a listing: it may delay or fail it. */
export function memoryObjects(
  all: Map<string, Buffer>,
  before: (operation: string, key: string) => Promise<void> | void = () => undefined,
): BucketClient {
  return {
    url: 's3://memory',
    requestCount: 0,
    async *list() {
      for (let after = ''; ;) {
        await before('list', after)
        const key = [...all.keys()].toSorted().find((one) => one > after)
        if (key === undefined) return
        yield { key, sizeBytes: all.get(key)?.byteLength ?? 0 }
        after = key
      }
    },
    async put(key, parts) {
      await before('put', key)
      all.set(key, Buffer.concat(parts))
    },
    async read({ key, offsetBytes, lengthBytes }) {
      await before('read', key)
      const bytes = all.get(key)?.subarray(offsetBytes, offsetBytes + lengthBytes)
      return bytes && Readable.from([bytes])
    },
    async delete(key) {
      await before('delete', key)
      all.delete(key)
    },
    presign: async ({ key }) => key,
  }
}

let wallMs = 1_000
/** A wall clock that advances on each read, so that packs sort in creation order. */
export const clock = Object.assign(new ManualClock(), { wallMs: () => wallMs++ })

export interface BucketNode extends AsyncDisposable {
  readonly view: BucketView
  readonly reader: BucketReader
  readonly writer: BucketWriter
  save(...blobs: readonly Uint8Array[]): Promise<BlobRef[]>
  pin(bytes: Uint8Array): Promise<BlobRef>
  read(ref: BlobRef): Promise<Buffer | undefined>
}

export async function openNode(objects: BucketClient, quotaBytes: number): Promise<BucketNode> {
  const directory = temporaryDirectory()
  const index = await openPackIndex({ clock, log }, { directory: join(directory.path, 'index') })
  const store = openMemoryBlobStore()
  const view = new BucketView({ clock, log, objects, index })
  const quota = new BucketQuota(quotaBytes)
  quota.update({ bytes: quotaBytes, isComplete: true })
  const parts = { clock, log, objects, index, view, store, quota, random: systemRandom() }
  const reader = new BucketReader({ ...parts, onFailure() {}, signal: never })
  const writer = new BucketWriter({ ...parts, obtain: async () => undefined })
  await view.refresh(never)
  return {
    view,
    reader,
    writer,
    async save(...blobs) {
      const refs = await Promise.all(blobs.map((bytes) => store.put(bytes)))
      await view.refresh(never)
      await writer.save(refs, [], never)
      return refs
    },
    async pin(bytes) {
      const ref = await store.put(bytes)
      await writer.hold(
        { ...ref, reason: 'pin', kind: 'file', label: '', atWall: '' },
        [ref],
        never,
      )
      return ref
    },
    async read(ref) {
      const bytes = await readFromBucket(reader, ref, {}, never)
      return bytes && Buffer.from(await collectBytes(bytes, ref.size))
    },
    async [Symbol.asyncDispose]() {
      await index[Symbol.asyncDispose]()
      directory[Symbol.dispose]()
    },
  }
}
