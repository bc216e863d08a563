/**
 * Measures how many CPUs a build keeps busy: from its cgroup if that accounts CPU time, else from /proc. On a saturated
 * machine CPU time understates demand, so runnable processes are counted as well.
 */
import type { Clock } from '../../base/clock.ts'
import { TICK_MS } from '../../proc/process-stat.ts'
import { statsOfTree } from '../../proc/process-tree.ts'

/** Maximum number of processes sampled per build. A build with more appears less busy than it is. */
const PROCESSES_MAX = 512
/** Minimum sampling interval. CPU ticks are too coarse for shorter ones. */
const WINDOW_MS_MIN = 100

export interface CpuLoadSample {
  /** Average number of CPUs used since the previous sample. */
  readonly cpus: number
  /** Number of running or runnable processes. */
  readonly runnable: number
}

export class CpuUsageSampler {
  readonly #clock: Clock
  readonly #pid: number
  readonly #countedMs: () => number | undefined
  #last: { readonly atMs: number; readonly usedMs: number } | undefined
  #busy: CpuLoadSample | undefined

  /** Measures `pid` and its descendants. `countedMs` returns their total CPU time if a cgroup accounts for it. */
  constructor(clock: Clock, pid: number, countedMs: () => number | undefined = () => undefined) {
    this.#clock = clock
    this.#pid = pid
    this.#countedMs = countedMs
  }

  /** Sets a zero baseline for a build that is just starting, so that the first `read` has a result. */
  begin(): void {
    this.#last = { atMs: this.#clock.nowMs(), usedMs: 0 }
  }

  /** Samples CPU use, at about 30 µs per process. The first call returns undefined unless `begin` was called. */
  read(): CpuLoadSample | undefined {
    const atMs = this.#clock.nowMs()
    const last = this.#last
    if (last !== undefined && atMs - last.atMs < WINDOW_MS_MIN) return this.#busy
    const seen = lookAt(this.#pid)
    const { runnable } = seen
    const usedMs = this.#countedMs() ?? seen.usedMs
    this.#last = { atMs, usedMs }
    if (last !== undefined)
      this.#busy = {
        cpus: Math.max(0, usedMs - last.usedMs) / (atMs - last.atMs),
        runnable,
      }
    return this.#busy
  }
}

function lookAt(pid: number): { readonly usedMs: number; readonly runnable: number } {
  const stats = statsOfTree(pid, PROCESSES_MAX)
  return {
    usedMs: stats.reduce((sum, { cpuTicks }) => sum + cpuTicks, 0) * TICK_MS,
    runnable: stats.filter(({ state }) => state === 'R').length,
  }
}
