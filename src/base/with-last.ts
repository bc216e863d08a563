/** Flags a stream's last item where possible, so that the end of the stream needs no separate message. */

/** Reads one item ahead. `isLast` is true only if the stream ends within one turn of the event loop. */
export async function* withLastFlag<T>(
  items: AsyncIterable<T>,
): AsyncGenerator<{ readonly item: T; readonly isLast: boolean }> {
  const iterator = items[Symbol.asyncIterator]()
  try {
    for (let next = iterator.next(); ;) {
      const { value: item, done } = await next
      if (done === true) return
      next = iterator.next()
      // Prevent an unhandled rejection; the error is still thrown if `next` is awaited.
      next.catch(() => undefined)
      const turn = new Promise<false>((resolve) => void setImmediate(resolve, false))
      const isLast = await Promise.race([
        next.then(
          (after) => after.done === true,
          () => false,
        ),
        turn,
      ])
      yield { item, isLast }
      if (isLast) return
    }
  } finally {
    // Do not await: the source may be blocked on an item that is no longer needed.
    iterator.return?.().catch(() => undefined)
  }
}
