/** Turns single calls into batches: the items that arrive while one batch runs form the next. */
import { SerialQueue } from './serial-queue.ts'

export function batched<T, R>(
  countMax: number,
  run: (items: readonly T[]) => Promise<readonly R[]>,
): (item: T) => Promise<R | undefined> {
  let open: { readonly items: T[]; readonly results: Promise<readonly R[]> } | undefined
  const queue = new SerialQueue()
  return async (item) => {
    if (open === undefined || open.items.length >= countMax) {
      const items: T[] = []
      const results = queue.run(() => {
        if (open?.items === items) open = undefined
        return run(items)
      })
      open = { items, results }
    }
    const at = open.items.push(item) - 1
    return (await open.results)[at]
  }
}
