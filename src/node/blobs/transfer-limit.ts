/** Timeouts for transfers between other nodes, whose progress this node cannot observe. */
import type { Entry } from '../../wire/core/tree.ts'

/** The slowest link that is accepted: 64 KiB/s, about half a megabit per second. */
const BYTES_PER_MS_MIN = 64

/**
 * Returns `leastMs` plus the transfer time of the entries on the slowest link. For a directory only the listing counts,
 * since the size of its contents is unknown here.
 */
export function transferTimeoutMs(leastMs: number, entries: readonly Entry[]): number {
  const bytes = entries.reduce((sum, entry) => sum + ('size' in entry ? entry.size : 0), 0)
  return leastMs + Math.floor(bytes / BYTES_PER_MS_MIN)
}
