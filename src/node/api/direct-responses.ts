/** The HTTP responses to direct jobs. */
import { Readable } from 'node:stream'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { DirectJobEvent, DirectJobOutcome, WorkerOutcome } from '../../wire/api/direct-jobs.ts'
import type { EarlyOutputSink } from '../../wire/jobs/compile-action.ts'

const INLINE_BYTES_MAX = 512 * 1024

/** Inlines a direct job's small output files in the response, which saves the client a call for each. */
export async function inlineSmallOutputs(
  store: BlobStore,
  outcome: WorkerOutcome,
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
  return { kind: 'built', result: outcome.result, blobs }
}

/** Runs a job and yields its events as JSON. The size limit of an early output bounds the buffer for a slow client. */
export async function* directJobEvents(
  store: BlobStore,
  run: (onEarly: EarlyOutputSink) => Promise<WorkerOutcome>,
): AsyncGenerator<string> {
  const early = new Readable({ objectMode: true, read() {} })
  let hasEnded = false
  const outcome = run(({ bytes, isLast }) => {
    if (!hasEnded)
      early.push({
        kind: 'early',
        bytes: Buffer.from(bytes).toString('base64'),
        isLast,
      } satisfies DirectJobEvent)
  })
  const end = (): void => {
    hasEnded = true
    early.push(null)
  }
  outcome.then(end, end)
  for await (const event of early) yield JSON.stringify(event)
  yield JSON.stringify(await inlineSmallOutputs(store, await outcome))
}
