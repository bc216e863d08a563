/**
 * Returns the free pages of the C heap to the kernel while the daemon is idle. That heap holds buffers and the memory of
 * LevelDB, and glibc keeps what a burst of work has freed. V8 may keep the garbage of such a burst for minutes,
 * so that is collected first.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Clock } from '../../base/clock.ts'
import { loadAddon, type Addon } from './addon.ts'

const CHECK_MS = 10_000
/** Maximum event loop utilization at which the heap is trimmed; a busier daemon soon needs the pages again. */
const BUSY_SHARE_MAX = 0.01
/** Growth of V8's heap that triggers a GC, unless the heap is so large that the pause would be noticeable. */
const GROWTH_BYTES_MIN = 32 * 1024 * 1024
const COLLECTED_BYTES_MAX = 256 * 1024 * 1024

export interface HeapControls {
  /** Returns the event loop utilization since the last call, from 0 to 1. */
  readonly busyShare: () => number
  readonly trim: () => void
}

export function trimHeapWhenIdle(clock: Clock, heap: HeapControls = processHeapControls()): void {
  clock.setTimer(CHECK_MS, () => {
    if (heap.busyShare() <= BUSY_SHARE_MAX) heap.trim()
    trimHeapWhenIdle(clock, heap)
  })
}

/** Returns the controls for this process's heap. The native addon is loaded at the first trim. */
export function processHeapControls(): HeapControls {
  let addon: Addon | undefined
  let leastBytes = heapBytes()
  let last = performance.eventLoopUtilization()
  return {
    busyShare() {
      const now = performance.eventLoopUtilization()
      const { utilization } = performance.eventLoopUtilization(now, last)
      last = now
      return utilization
    },
    trim() {
      const bytes = heapBytes()
      leastBytes = Math.min(leastBytes, bytes)
      if (bytes - leastBytes >= GROWTH_BYTES_MIN && bytes <= COLLECTED_BYTES_MAX) {
        collectGarbage()
        leastBytes = heapBytes()
      }
      addon ??= loadAddon()
      addon.trim?.()
    },
  }
}

const heapBytes = (): number => getHeapStatistics().total_physical_size

/** Forces a major GC that also releases free pages. `gc` exists only in contexts created while the flag is set. */
function collectGarbage(): void {
  setFlagsFromString('--expose-gc')
  runInNewContext("gc({ type: 'major', execution: 'sync', flavor: 'last-resort' })")
  setFlagsFromString('--no-expose-gc')
}
