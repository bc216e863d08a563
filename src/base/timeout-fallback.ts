/** Bounds a wait without stopping the work. */
import type { Clock } from './clock.ts'

/** Returns the result of `work`, or the fallback `late` after `limitMs`. */
export async function withTimeoutFallback<T>(
  clock: Clock,
  work: Promise<T>,
  { limitMs, late }: { readonly limitMs: number; readonly late: T },
): Promise<T> {
  const { promise, resolve } = Promise.withResolvers<T>()
  const timer = clock.setTimer(limitMs, () => resolve(late))
  try {
    return await Promise.race([work, promise])
  } finally {
    timer.cancel()
  }
}
