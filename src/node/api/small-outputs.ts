/** Inlines a direct job's small output files in the response, which saves the client a call for each. */
import { collectBytes } from '../../io/async/collect-bytes.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { DirectJobOutcome } from '../../wire/api/direct-jobs.ts'

const INLINE_BYTES_MAX = 512 * 1024

export async function inlineSmallOutputs(
  store: BlobStore,
  outcome: DirectJobOutcome,
): Promise<DirectJobOutcome> {
  if (outcome.kind !== 'built') return outcome
  const blobs: [Digest, string][] = []
  let bytes = 0
  for (const output of Object.values(outcome.result.outputs ?? {})) {
    if (output.kind !== 'file' || (bytes += output.size) > INLINE_BYTES_MAX) continue
    await using reader = await store.open(output.digest)
    if (reader !== undefined)
      blobs.push([
        output.digest,
        Buffer.from(await collectBytes(reader, output.size)).toString('base64'),
      ])
  }
  return { ...outcome, blobs }
}
