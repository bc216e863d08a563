/** Timeouts for streams and promises. */
import { setPeerTimeout, type Clock, type Timer } from '../base/clock.ts'

/**
 * Passes `source` through, throwing `stalled()` if an item takes longer than `limitMs`. Time spent in the consumer does
 * not count.
 */
export function withStallLimit<T>(
  clock: Clock,
  source: AsyncIterable<T>,
  limitMs: number,
  stalled: () => Error,
): AsyncGenerator<T> {
  return withGuardedReads(source, (reading) => awaitWithTimeout(clock, reading, limitMs, stalled))
}

/** Passes `source` through, awaiting each item with `guard`. The source is closed without waiting, in case it hangs. */
export async function* withGuardedReads<T>(
  source: AsyncIterable<T>,
  guard: (reading: Promise<IteratorResult<T>>) => Promise<IteratorResult<T>>,
): AsyncGenerator<T> {
  const iterator = source[Symbol.asyncIterator]()
  let isEnded = false
  try {
    for (;;) {
      const next = await guard(iterator.next())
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
