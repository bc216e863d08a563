/**
 * The flags of V8 that keep the heap of a daemon small, and its compiler from work that does not pay.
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

const FLAGS = [
  // With a quarter, blobs over libp2p come a third more slowly.
  { name: 'heap-growing-percent', usual: 0, tuned: 50 },
  // A job runs through much code, and through each function a few times. To optimize that takes as much processor time
  // as it saves in a thousand jobs. Long loops have thresholds of their own.
  { name: 'invocation-count-for-maglev', usual: 400, tuned: 1_500 },
] as const

/** `--initial-old-space-size` of bin/mesh-node has had its effect by now. */
export function resetV8Flags(set = setFlagsFromString): void {
  set('--initial-old-space-size=0')
  for (const { name, usual } of FLAGS) set(`--${name}=${usual}`)
}

/** Sets the flags once the process has started. Returns what is to be called when a thread is started. */
export function tuneV8(clock: Clock, set = setFlagsFromString): () => void {
  let untilMs = 0
  let timer: Timer | undefined
  const pause = (forMs: number): void => {
    resetV8Flags(set)
    untilMs = Math.max(untilMs, clock.nowMs() + forMs)
    timer?.cancel()
    timer = clock.setTimer(untilMs - clock.nowMs(), () => {
      for (const { name, tuned } of FLAGS) set(`--${name}=${tuned}`)
    })
  }
  pause(PROCESS_START_MS)
  return () => pause(THREAD_START_MS)
}
