/** `map` with bounded concurrency, for lists whose length depends on user input. */

/**
 * Like `Promise.all` over `items`, with at most `limit` calls running; results in the order of `items`.
 * After a failure no further call starts; it rejects when the running ones have ended.
 */
export async function mapLimited<T, R>(
  items: readonly T[],
  limit: number,
  call: (item: T) => Promise<R>,
): Promise<R[]> {
  if (items.length === 0) return []
  const results: R[] = []
  const rest = items.entries()
  let failed = false
  const runner = async (): Promise<void> => {
    for (const [at, item] of rest) {
      if (failed) return
      try {
        results[at] = await call(item)
      } catch (error) {
        failed = true
        throw error
      }
    }
  }
  const runners = await Promise.allSettled(
    Array.from({ length: Math.min(limit, items.length) }, runner),
  )
  for (const outcome of runners) if (outcome.status === 'rejected') throw outcome.reason
  return results
}
