/** Applies the stall rule of progress.ts to the waits of a transport. */
import { setPeerTimeout, type Clock, type Timer } from '../../base/clock.ts'
import { SourceError } from '../blob-source.ts'
import { withGuardedReads } from '../stall-limit.ts'
import { activityOf, DownloadProgress } from './progress.ts'

/** Awaits `promise`. Throws a `SourceError` if `progress` stalls first, and then ignores the outcome. */
export function awaitUnlessStalled<T>(
  clock: Clock,
  promise: Promise<T>,
  progress: DownloadProgress,
): Promise<T> {
  progress.resume(clock.nowMs())
  let timer: Timer | undefined
  return new Promise<T>((resolve, reject) => {
    const check = (): void => {
      const restMs = progress.stallsAtMs - clock.nowMs()
      if (restMs > 0) timer = setPeerTimeout(clock, restMs, check)
      else reject(new SourceError('stalled', progress.stallMessage))
    }
    promise.then(resolve, reject)
    check()
  }).finally(() => timer?.cancel())
}

/** Passes on a response, and throws a `SourceError` if it stalls. `sizeBytes` is what the holder may have to hash. */
export function streamUnlessStalled(
  clock: Clock,
  pieces: AsyncIterable<Uint8Array>,
  sizeBytes = 0,
): AsyncGenerator<Uint8Array> {
  const progress = new DownloadProgress(sizeBytes, clock.nowMs())
  return withGuardedReads(pieces, async (reading) => {
    const next = await awaitUnlessStalled(clock, reading, progress)
    if (next.done !== true) progress.note(activityOf(next.value.byteLength), clock.nowMs())
    return next
  })
}
