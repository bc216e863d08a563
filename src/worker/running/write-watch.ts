/**
 * Reports the writes to the pipes of a build in their order, which the pipes themselves do not keep: the kernel puts the
 * events of all watched files into one queue.
 *
 * Two equal events in a row are merged, so several writes to one pipe with none to the other between may come as one.
 */
import { watch, type FSWatcher } from 'node:fs'

/**
 * Calls `onWrite` with the index of each descriptor that is written to. The descriptors may be closed after this call.
 * Returns undefined if the kernel has no watches left.
 */
export function watchPipeWrites(
  descriptors: readonly number[],
  onWrite: (at: number) => void,
): Disposable | undefined {
  const watchers: FSWatcher[] = []
  const close = (): void => {
    for (const watcher of watchers) watcher.close()
  }
  try {
    for (const [at, fd] of descriptors.entries()) {
      const watcher = watch(`/proc/self/fd/${fd}`, { persistent: false }, (event) => {
        // Ignore the `rename` event that is reported when a pipe goes away.
        if (event === 'change') onWrite(at)
      })
      watchers.push(watcher)
      watcher.on('error', close)
    }
  } catch {
    close()
    return undefined
  }
  return { [Symbol.dispose]: close }
}
