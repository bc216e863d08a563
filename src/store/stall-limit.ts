/** Timeouts for streams and promises. */
import { setPeerTimeout, type Clock, type Timer } from '../base/clock.ts'

/**
 * Passes `source` through, throwing `stalled()` if an item takes longer than `limitMs`. Time spent in the consumer does
 * not count. The source is always closed, without waiting, in case it hangs.
 */
export async function* withStallLimit<T>(
  clock: Clock,
  source: AsyncIterable<T>,
  limitMs: number,
  stalled: () => Error,
): AsyncGenerator<T> {
  const iterator = source[Symbol.asyncIterator]()
  let isEnded = false
  try {
    for (;;) {
      const next = await awaitWithTimeout(clock, iterator.next(), limitMs, stalled)
      if (next.done === true) {
        isEnded = true
        return
      }
      yield next.value
    }
  } finally {
    if (!isEnded) iterator.return?.().catch(() => undefined) // Ignore the error, which would only report the abort.
  }
}

/** Awaits `promise`, or throws `late()` after `limitMs` and ignores the later outcome. */
export async function awaitWithTimeout<T>(
  clock: Clock,
  promise: Promise<T>,
  limitMs: number,
  late: () => Error,
): Promise<T> {
  let timer: Timer | undefined
  const limit = new Promise<never>((_, reject) => {
    timer = setPeerTimeout(clock, limitMs, () => reject(late()))
  })
  try {
    return await Promise.race([promise, limit])
  } finally {
    timer?.cancel()
    promise.catch(() => undefined) // Avoid an unhandled rejection after the timeout.
  }
}
