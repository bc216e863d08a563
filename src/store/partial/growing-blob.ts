/** Reads a blob in order while its chunks are still arriving. The reader has to verify the digest. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import { cidOf, type BlobRef } from '../../wire/core/digest.ts'
import type { BlobStore } from '../blob-store.ts'
import type { PartialBlob } from './partial-blobs.ts'

const READ_BYTES = 1024 * 1024
const WAIT_MS = 60_000

export interface GrowingBlob {
  readonly ref: BlobRef
  readonly bytes: AsyncIterable<Uint8Array>
}

/** `download` settles when the blob is in the store or has failed. The store then supplies the rest. */
export async function* readGrowingBlob(
  { clock, store }: { readonly clock: Clock; readonly store: Pick<BlobStore, 'open'> },
  partial: Pick<PartialBlob, 'ref' | 'read' | 'onChunk' | 'missingCount'>,
  download: Promise<unknown>,
): AsyncGenerator<Uint8Array> {
  const { digest, size } = partial.ref
  const changed = new ConditionVariable(clock)
  using _ = partial.onChunk(() => changed.ring())
  let isOver = false
  const end = (): void => {
    isOver = true
    changed.ring()
  }
  download.then(end, end)
  let offsetBytes = 0
  for (;;) {
    const { missingCount } = partial
    // The end comes from the store: a reader that leaves with its last byte would cancel the download.
    const isLast = offsetBytes + READ_BYTES >= size
    if (isOver || isLast) break
    const bytes = await partial.read(offsetBytes, READ_BYTES)
    if (bytes === undefined)
      await changed.until(() => isOver || partial.missingCount < missingCount, WAIT_MS)
    else {
      offsetBytes += bytes.byteLength
      yield bytes
    }
  }
  await download
  await using rest = await store.open(digest, { offsetBytes })
  if (rest?.sizeBytes !== size)
    throw new MeshError('MESH0501', `${cidOf(digest)} did not arrive with ${size} bytes`)
  yield* rest
}
