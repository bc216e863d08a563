/**
 * A holder sends keep-alives while it hashes a blob: `wait` frames on a bulk connection, single bytes over HTTP. They are
 * not progress, and excuse a download's silence only for as long as hashing can take.
 */
import type { Clock } from '../base/clock.ts'
import { SourceError } from './blob-source.ts'

/** The slowest hashing that a download waits for: 10 MB/s. */
const HASHED_BYTES_PER_MS_MIN = 10_000
/** A piece of up to this size counts as a keep-alive, since several may arrive together. */
const KEEP_ALIVE_BYTES_MAX = 16
/** Time that a holder's check may wait for a thread. */
const QUEUED_MS = 15_000

export const hashingMsMax = (sizeBytes: number): number =>
  Math.ceil(sizeBytes / HASHED_BYTES_PER_MS_MIN)

/** Passes on the pieces of a blob. Throws a `SourceError` once it has had only keep-alives for too long. */
export async function* withKeepAliveLimit(
  clock: Clock,
  pieces: AsyncIterable<Uint8Array>,
  sizeBytes: number,
): AsyncGenerator<Uint8Array> {
  const limitMs = QUEUED_MS + hashingMsMax(sizeBytes)
  let sinceMs: number | undefined
  for await (const piece of pieces) {
    sinceMs = piece.byteLength > KEEP_ALIVE_BYTES_MAX ? undefined : (sinceMs ?? clock.nowMs())
    if (sinceMs !== undefined && clock.nowMs() - sinceMs > limitMs)
      throw new SourceError('stalled', `sent only keep-alives for ${Math.floor(limitMs / 1000)} s`)
    yield piece
  }
}
