/**
 * Returns the free pages of the C heap to the kernel while the daemon is idle. That heap holds buffers and the memory of
 * LevelDB, and glibc keeps what a burst of work has freed. V8 shrinks its own heap.
 */
import type { Clock } from '../../base/clock.ts'
import { loadAddon, type Addon } from './addon.ts'

const CHECK_MS = 10_000
/** A daemon whose event loop is busy for more than this share of the time will soon need the pages again. */
const BUSY_SHARE_MAX = 0.01

export interface Heap {
  /** The utilization of the event loop since the last call, from 0 to 1. */
  readonly busyShare: () => number
  readonly trim: () => void
}

export function trimHeapWhenIdle(clock: Clock, heap: Heap = ownHeap()): void {
  clock.setTimer(CHECK_MS, () => {
    if (heap.busyShare() <= BUSY_SHARE_MAX) heap.trim()
    trimHeapWhenIdle(clock, heap)
  })
}

/** The heap of this process. The addon is loaded at the first trim. */
function ownHeap(): Heap {
  let addon: Addon | undefined
  let last = performance.eventLoopUtilization()
  return {
    busyShare() {
      const now = performance.eventLoopUtilization()
      const { utilization } = performance.eventLoopUtilization(now, last)
      last = now
      return utilization
    },
    trim: () => (addon ??= loadAddon()).trim?.(),
  }
}
