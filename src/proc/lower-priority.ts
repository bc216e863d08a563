/** Lets a new session run on the CPU time that other processes leave over. */
import { writeFileSync } from 'node:fs'
import { getPriority, setPriority } from 'node:os'
import { descendantsOf } from './process-tree.ts'

/** Beside one busy process, this leaves 3 % of a CPU. */
const NICE_STEP = 15
const NICE_MAX = 19

/** `leader` must lead a session of its own. Never throws. */
export function lowerPriority(leader: number): void {
  const nice = Math.min(NICE_MAX, getPriority() + NICE_STEP)
  try {
    setPriority(leader, nice)
    for (const pid of descendantsOf(leader)) setPriority(pid, nice)
    // With autogroups, the kernel shares CPUs between sessions before it looks at their processes.
    writeFileSync(`/proc/${leader}/autogroup`, String(nice))
  } catch {
    // A process has exited, or the kernel has no autogroups.
  }
}
