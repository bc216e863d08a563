/**
 * Returns the free pages of the C heap to the kernel while the daemon is idle. That heap holds buffers and the memory of
 * LevelDB, and glibc keeps what a burst of work has freed. V8 may keep the garbage of such a burst for minutes,
 * so that is collected first. A busy daemon returns them only if it is large and grows.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Clock } from '../../base/clock.ts'
import { loadAddon, type Addon } from './addon.ts'

const CHECK_MS = 10_000
/** Maximum event loop utilization at which the heap is trimmed; a busier daemon soon needs the pages again. */
const BUSY_SHARE_MAX = 0.01
/** Growth that triggers a GC of V8's heap, or another trim of a busy daemon. */
const GROWTH_BYTES_MIN = 32 * 1024 * 1024
/** A larger heap is not collected, since the pause would be noticeable. */
const COLLECTED_BYTES_MAX = 256 * 1024 * 1024
/** Above this size a busy daemon is trimmed too, since new threads and V8's heaps cannot use the free pages. */
const LARGE_BYTES = 300 * 1024 * 1024
const BUSY_CHECK_MS = 1_000

export interface HeapControls {
  /** Returns the event loop utilization since the last call, from 0 to 1. */
  readonly busyShare: () => number
  readonly residentBytes: () => number
  /** Collects V8's heap if it has grown. */
  readonly collectGarbage: () => void
  readonly trim: () => void
}

export function keepHeapTrimmed(clock: Clock, heap: HeapControls = processHeapControls()): void {
  let leastBytes = 0
  const trimIfLarge = (): void => {
    const bytes = heap.residentBytes()
    leastBytes = Math.min(leastBytes, bytes)
    if (bytes < Math.max(LARGE_BYTES, leastBytes + GROWTH_BYTES_MIN)) return
    heap.trim()
    leastBytes = heap.residentBytes()
  }
  const check = (): void => {
    if (heap.busyShare() <= BUSY_SHARE_MAX) {
      heap.collectGarbage()
      heap.trim()
    } else for (let ms = 0; ms < CHECK_MS; ms += BUSY_CHECK_MS) clock.setTimer(ms, trimIfLarge)
    clock.setTimer(CHECK_MS, check)
  }
  clock.setTimer(CHECK_MS, check)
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
    residentBytes: () => process.memoryUsage.rss(),
    collectGarbage() {
      const bytes = heapBytes()
      leastBytes = Math.min(leastBytes, bytes)
      if (bytes - leastBytes >= GROWTH_BYTES_MIN && bytes <= COLLECTED_BYTES_MAX) {
        forceMajorGc()
        leastBytes = heapBytes()
      }
    },
    trim() {
      addon ??= loadAddon()
      addon.trim?.()
    },
  }
}

const heapBytes = (): number => getHeapStatistics().total_physical_size

/** Forces a major GC that also releases free pages. `gc` exists only in contexts created while the flag is set. */
function forceMajorGc(): void {
  setFlagsFromString('--expose-gc')
  runInNewContext("gc({ type: 'major', execution: 'sync', flavor: 'last-resort' })")
  setFlagsFromString('--no-expose-gc')
}
