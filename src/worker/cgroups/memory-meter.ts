/**
 * Measures the total memory of a build's processes, and detects whether the kernel's OOM killer hit one.
 *
 * The build's cgroup reports both. Reclaimable page cache is not counted, so the kernel's own peak value is of no use.
 * Without a cgroup the processes' memory is summed, and a failed build counts as out of memory if the machine's OOM
 * kill count rose while it ran, or if it exceeded its limit (see `memory-watch.ts`). Memory is polled, so a short peak
 * may be missed, as may the first moments of an unsandboxed build.
 */
import { readFileSync } from 'node:fs'
import type { Clock, Timer } from '../../base/clock.ts'
import { processTreeMemory } from '../../proc/process-memory.ts'
import type { BuildCgroup } from './build-group.ts'
import type { MemoryWatchdog } from './memory-watch.ts'

export interface MemoryUse {
  /** Highest sampled memory use; 0 if the build ended before the first sample. */
  readonly peakBytes: number
  readonly from: 'cgroup' | 'sampled'
  /** Whether a process of the build was killed for lack of memory. */
  readonly isOut: boolean
}

/** First sampling interval, small enough for short builds. It doubles up to `SAMPLE_MS`. */
const SAMPLE_FIRST_MS = 20
const SAMPLE_MS = 500
/** First sampling interval in a cgroup, where the kernel enforces the limit and samples only feed estimates. */
const SAMPLE_FIRST_IN_GROUP_MS = 80
/** Sampling interval for a build that has no cgroup and is close to its memory limit. */
const SAMPLE_NEAR_MS = 100
/** Maximum fraction of time spent on sampling, however many processes there are. */
const SAMPLE_SHARE = 0.1

export interface MemoryLimit {
  readonly watch: MemoryWatchdog
  readonly limitBytes: number | undefined
  readonly onOver: () => void
}

export class MemoryMeter {
  readonly limitBytes: number
  /** The last sample. */
  sampledBytes = 0
  readonly #limit: MemoryLimit
  readonly #clock: Clock
  readonly #cgroup: BuildCgroup
  readonly #killsBefore: number
  readonly #isGroup: boolean
  #pid: number | undefined
  #peakBytes = 0
  #delayMs: number
  #timer: Timer | undefined
  #isOver = false
  #hasExceeded = false

  constructor(clock: Clock, cgroup: BuildCgroup, limit: MemoryLimit) {
    this.#limit = limit
    this.limitBytes = limit.limitBytes ?? Infinity
    this.#clock = clock
    this.#cgroup = cgroup
    this.#isGroup = cgroup.has('memory')
    this.#delayMs = this.#isGroup ? SAMPLE_FIRST_IN_GROUP_MS : SAMPLE_FIRST_MS
    this.#killsBefore = this.#isGroup ? 0 : countKills()
  }

  /** `pid` is the first process of the build. */
  start(pid: number): void {
    this.#pid = pid
    this.#arm()
  }

  /** Stops sampling. Call after all processes have exited, and before the cgroup is removed. */
  end(): MemoryUse {
    this.#isOver = true
    this.#timer?.cancel()
    this.#limit.watch.forget(this)
    return {
      peakBytes: this.#peakBytes,
      from: this.#isGroup ? 'cgroup' : 'sampled',
      isOut: this.#isGroup
        ? this.#cgroup.oomKills > 0
        : this.#hasExceeded || (this.#pid !== undefined && countKills() > this.#killsBefore),
    }
  }

  exceed(): void {
    if (this.#isOver || this.#hasExceeded) return
    this.#hasExceeded = true
    this.#limit.onOver()
  }

  #arm(): void {
    this.#timer = this.#clock.setTimer(this.#delayMs, () => {
      this.#delayMs = Math.min(SAMPLE_MS, 2 * this.#delayMs)
      void this.#take()
    })
  }

  async #take(): Promise<void> {
    const beganAtMs = this.#clock.nowMs()
    const bytes = this.#isGroup
      ? this.#cgroup.memoryHeldBytes
      : this.#pid === undefined
        ? 0
        : await processTreeMemory(this.#pid)
    this.sampledBytes = bytes
    this.#peakBytes = Math.max(this.#peakBytes, bytes)
    if (this.#isOver) return
    const { watch } = this.#limit
    if (!this.#isGroup) {
      watch.saw(this, bytes)
      const tookMs = this.#clock.nowMs() - beganAtMs
      if (watch.isNear(this, bytes)) this.#delayMs = Math.max(SAMPLE_NEAR_MS, tookMs / SAMPLE_SHARE)
    }
    this.#arm()
  }
}

/** How many processes the kernel of this machine has killed for lack of memory. */
function countKills(): number {
  try {
    return Number(/^oom_kill (\d+)$/m.exec(readFileSync('/proc/vmstat', 'utf8'))?.[1] ?? 0)
  } catch {
    return 0
  }
}
