/** Fetching many entries in few questions, without losing what a single fetch can do. */
import { hasCode } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'

/** Entries of one fetch. */
const TOGETHER_MAX = 512
/** Fetches at a time. */
const AT_ONCE = 8

/**
 * Calls `fetch` for many entries at a time. If a blob of them cannot be had, or they have too many blobs together, it is
 * called for each of them alone: then the parts of a tree are also looked for at all nodes that have its root, and an
 * error is about one entry.
 */
export async function togetherOrAlone<T>(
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
