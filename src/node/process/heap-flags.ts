/**
 * The flags of V8 that keep the heap of a daemon small.
 *
 * Node has its own modules compiled already, and V8 takes that code only while these flags have their defaults.
 * Otherwise the process and each of its threads compile them anew, which takes a thread half as long again to start. So
 * the flags are taken back while the process or a thread starts.
 */
import { setFlagsFromString } from 'node:v8'
import type { Clock, Timer } from '../../base/clock.ts'

/** Longer than scripts/start-node.ts waits before it keeps compiled code, which also goes by the flags. */
const PROCESS_START_MS = 10_000
const THREAD_START_MS = 1_000

/** `--initial-old-space-size` of bin/mesh-node has had its effect by now. */
export function resetHeapFlags(set = setFlagsFromString): void {
  set('--initial-old-space-size=0')
  set('--heap-growing-percent=0')
}

/** Has garbage collected when the heap has grown by a quarter. Returns what is to be called when a thread is started. */
export function keepHeapSmall(clock: Clock, set = setFlagsFromString): () => void {
  let untilMs = 0
  let timer: Timer | undefined
  const pause = (forMs: number): void => {
    resetHeapFlags(set)
    untilMs = Math.max(untilMs, clock.nowMs() + forMs)
    timer?.cancel()
    timer = clock.setTimer(untilMs - clock.nowMs(), () => set('--heap-growing-percent=25'))
  }
  pause(PROCESS_START_MS)
  return () => pause(THREAD_START_MS)
}
