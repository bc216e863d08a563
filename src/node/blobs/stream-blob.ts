/** Reads a blob from one source without storing it, for a reader that needs its bytes only once. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { BlobSource } from '../../store/blob-source.ts'
import { cidOf, Hasher, type BlobRef } from '../../wire/core/digest.ts'

const STALLED_MS = 60_000

/** The bytes count only if the stream ends without an error. Throws MESH0501 and SourceError. */
export async function* streamBlob(
  clock: Clock,
  source: BlobSource,
  ref: BlobRef,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const ending = new AbortController()
  const inTime = <T>(waiting: Promise<T>): Promise<T | undefined> =>
    withTimeoutFallback<T | undefined>(clock, waiting, { limitMs: STALLED_MS, late: undefined })
  const hasher = new Hasher()
  let sizeBytes = 0
  try {
    const range = { offsetBytes: 0, signal: AbortSignal.any([signal, ending.signal]) }
    const pieces = (await inTime(source.fetch(ref, range)))?.[Symbol.asyncIterator]()
    for (;;) {
      const step = pieces && (await inTime(pieces.next()))
      if (step === undefined || step.done === true) break
      hasher.update(step.value)
      sizeBytes += step.value.byteLength
      yield step.value
    }
  } finally {
    ending.abort()
  }
  if (sizeBytes !== ref.size || hasher.digest() !== ref.digest)
    throw new MeshError('MESH0501', `${source.name} has not sent ${cidOf(ref.digest)} whole`)
}
