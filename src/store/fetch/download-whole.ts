/** Downloads a blob as one stream into the store, which verifies it. */
import { hasCode, messageOf } from '../../base/errors.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { BlobSource } from '../blob-source.ts'
import type { BlobStore } from '../blob-store.ts'
import { allFrom, type Download, type FetchedBytes } from './download.ts'
import type { SourceQueue } from './source-queue.ts'
import { streamFromSources, TransferInterruptedError } from './source-race.ts'

/** Throws MESH0501 with each source's result, or MESH0503 for a full disk. */
export async function downloadWhole(
  download: Download,
  sourceQueue: SourceQueue,
  ref: BlobRef,
  store: BlobStore,
): Promise<FetchedBytes> {
  for (let mayMix = true; ;) {
    const senders = new Set<BlobSource>()
    try {
      await store.put(streamFromSources(download, sourceQueue, ref, { mayMix, senders }), ref)
      return allFrom(download.credit(senders)?.kind ?? 'peer', ref)
    } catch (error) {
      download.signal.throwIfAborted()
      if (error instanceof TransferInterruptedError) continue
      if (!hasCode(error, 'MESH0502')) throw error
      const culprit = download.blame(senders, ref.digest)
      if (culprit === undefined) {
        // One of several sources sent corrupt data. Stop mixing sources to find out which.
        mayMix = false
        for (const source of senders) sourceQueue.note(source, 'gave a part of wrong bytes', true)
      } else sourceQueue.note(culprit, `sent wrong bytes: ${messageOf(error)}`)
    }
  }
}
