/** A time limit for transfers between other nodes, of which this node only hears the end. */
import type { Entry } from '../../wire/core/tree.ts'

/** The slowest link that is accepted: 64 KiB/s, about half a megabit per second. */
const BYTES_PER_MS_MIN = 64

/**
 * `leastMs` plus the time for the size of the entries. A directory counts only with its listing, since the size of its
 * contents is not known here.
 */
export function transferMs(leastMs: number, entries: readonly Entry[]): number {
  const bytes = entries.reduce((sum, entry) => sum + ('size' in entry ? entry.size : 0), 0)
  return leastMs + Math.floor(bytes / BYTES_PER_MS_MIN)
}
