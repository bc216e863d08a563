/** Fetches tree entries in batches, falling back to one at a time. */
import { hasCode } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'

/** Maximum number of entries per batch. */
const TOGETHER_MAX = 512
/** Number of concurrent fetches when entries are retried individually. */
const AT_ONCE = 8

/**
 * Calls `fetch` on batches of entries. If a blob is unavailable or a batch has too many blobs, retries each entry
 * alone, which also tries all nodes that have the tree's root and attributes errors to one entry.
 */
export async function fetchBatchedWithFallback<T>(
  entries: readonly T[],
  fetch: (some: readonly T[]) => Promise<void>,
): Promise<void> {
  for (let at = 0; at < entries.length; at += TOGETHER_MAX) {
    const some = entries.slice(at, at + TOGETHER_MAX)
    try {
      await fetch(some)
    } catch (error) {
      if (some.length === 1 || !hasCode(error, 'MESH0501', 'MESH0211')) throw error
      await mapLimited(some, AT_ONCE, (entry) => fetch([entry]))
    }
  }
}
