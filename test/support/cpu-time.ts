/** Passes the CPU time of test processes to the test runner. */
import { appendFileSync, existsSync, readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { statOf, TICKS_PER_SECOND } from '../../src/proc/process-stat.ts'

/** Names the file that gets one line of seconds from each process. */
export const CPU_FILE_ENV = 'MESH_TEST_CPU_FILE'

/** Returns the recorded time, which includes that of the children that a process has waited for. */
export function cpuSecondsIn(path: string): number {
  const lines = existsSync(path) ? readFileSync(path, 'utf8').split('\n') : []
  return lines.reduce((sum, line) => sum + Number(line), 0)
}

/** Has this process record its time when it exits. */
export function recordCpuTime(): void {
  const path = process.env[CPU_FILE_ENV]
  process.on('exit', () => {
    // The runner may have ended first.
    if (path === undefined || !existsSync(dirname(path))) return
    appendFileSync(path, `${(statOf(process.pid)?.cpuTicks ?? 0) / TICKS_PER_SECOND}\n`)
  })
}
