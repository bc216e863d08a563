/**
 * Gives memory back that a burst of work has taken. V8 collects when it allocates: what a daemon needed for a directory
 * of a hundred thousand files would stay with it for as long as it has nothing else to do.
 */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { Clock, Timer } from '../../base/clock.ts'
import { loadAddon, type Addon } from './addon.ts'

const LOOK_MS = 10_000
/** With more to do than this share of the time, as beside a single build, the process is not interrupted: 50 MiB take 130 ms. */
const BUSY_SHARE_MAX = 0.01
/** Less is not worth it. */
const MORE_BYTES_MIN = 12 * 1024 * 1024
/** The C heap is trimmed at so many looks from a collection on: idle threads end later, and free their part then. */
const TRIMS = 3
/**
 * A collection may come while the work only waits, as a request does for its builds. So one that leaves much more than the
 * least ever left is repeated after so many idle looks, and then after twice as many each time.
 */
const AGAIN_LOOKS = 4

export interface Memory {
  /** What the heap, and buffers beside it, have of the process. */
  readonly takenBytes: () => number
  /** Since the last call, from 0 to 1. */
  readonly busyShare: () => number
  readonly collect: () => void
  /** Gives back the free pages of the C heap, which holds buffers and what LevelDB has. */
  readonly trim: () => void
}

/** Looks at it until it is disposed of. */
export function giveMemoryBack(clock: Clock, memory: Memory = ownMemory()): Disposable {
  let leftBytes = 0
  let leastBytes = Number.POSITIVE_INFINITY
  /** Idle looks since the last collection. */
  let looks = 0
  let againLooks = AGAIN_LOOKS
  let timer: Timer
  const lookIdle = (): void => {
    const takenBytes = memory.takenBytes()
    const hasGrown = takenBytes - leftBytes >= MORE_BYTES_MIN
    looks += 1
    if (hasGrown || (looks >= againLooks && takenBytes - leastBytes >= MORE_BYTES_MIN)) {
      memory.collect()
      leftBytes = memory.takenBytes()
      leastBytes = Math.min(leastBytes, leftBytes)
      looks = 0
      againLooks = hasGrown ? AGAIN_LOOKS : 2 * againLooks
    }
    if (looks < TRIMS) memory.trim()
  }
  const look = (): void => {
    if (memory.busyShare() <= BUSY_SHARE_MAX) lookIdle()
    timer = clock.setTimer(LOOK_MS, look)
  }
  timer = clock.setTimer(LOOK_MS, look)
  return { [Symbol.dispose]: () => timer.cancel() }
}

/** The memory of this process. The addon is loaded at the first trim, unless it is given. */
export function ownMemory(addon?: Addon): Memory {
  let last = performance.eventLoopUtilization()
  return {
    takenBytes() {
      const { heapTotal, external } = process.memoryUsage()
      return heapTotal + external
    },
    busyShare() {
      const now = performance.eventLoopUtilization()
      const { utilization } = performance.eventLoopUtilization(now, last)
      last = now
      return utilization
    },
    collect() {
      setFlagsFromString('--expose-gc')
      // Only a collection of this kind gives free pages back.
      runInNewContext("gc({ type: 'major', execution: 'sync', flavor: 'last-resort' })")
      setFlagsFromString('--no-expose-gc')
    },
    trim: () => (addon ??= loadAddon()).trim?.(),
  }
}
