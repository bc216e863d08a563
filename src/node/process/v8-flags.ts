/**
 * The flags of V8 that keep the heap of a daemon small, and its compilers from work that does not pay.
 *
 * Node has its own modules compiled already, and V8 takes that code only while these flags have their defaults.
 * Otherwise the process and each of its threads compile them anew, which takes a thread half as long again to start. So
 * the flags are set once the modules of a start are loaded, and taken back while a thread starts.
 */
import { setFlagsFromString } from 'node:v8'
import type { Clock, Timer } from '../../base/clock.ts'

const THREAD_START_MS = 1_000

const FLAGS = [
  // With a quarter, blobs over libp2p come a third more slowly.
  { name: 'heap-growing-percent', usual: 0, tuned: 50 },
  // A job runs through much code, and through each function a few times. To optimize that takes as much processor time
  // as it saves in a thousand jobs. A function keeps the threshold that was set at its first calls.
  { name: 'invocation-count-for-maglev', usual: 400, tuned: 3_000 },
  { name: 'invocation-count-for-turbofan', usual: 10_000, tuned: 60_000 },
  // Node takes 5 ms to compile its pattern of IPv6 addresses, which a start uses a few times.
  { name: 'regexp-tier-up-ticks', usual: 1, tuned: 50 },
] as const

export function setV8Flags(values: 'usual' | 'tuned', set = setFlagsFromString): void {
  // That of bin/mesh-node has had its effect by now.
  set('--initial-old-space-size=0')
  for (const flag of FLAGS) set(`--${flag.name}=${flag[values]}`)
}

/** Sets the flags. Returns what is to be called when a thread is started. */
export function tuneV8(clock: Clock, set = setFlagsFromString): () => void {
  let timer: Timer | undefined
  setV8Flags('tuned', set)
  return () => {
    setV8Flags('usual', set)
    timer?.cancel()
    timer = clock.setTimer(THREAD_START_MS, () => setV8Flags('tuned', set))
  }
}
