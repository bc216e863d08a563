/**
 * The clock for the last use of blobs. It resumes from the previous process and is monotonic, so jumps of the wall clock
 * cannot make blobs look old or permanently recent.
 */
import type { Clock } from '../../base/clock.ts'
import { USED_RESOLUTION_MS } from './eviction-rule.ts'

/** A store that fills within minutes needs a finer order: a use is also recorded once this fraction of the store was written. */
const STEP_SHARE = 1 / 32

export class LastAccessClock {
  readonly #clock: Clock
  readonly #offsetMs: number
  #stepBytes = 0
  #stepAtMs = -Infinity
  #previousStepAtMs = -Infinity

  constructor(clock: Clock, lastUseMs: number) {
    this.#clock = clock
    this.#offsetMs = Math.max(clock.wallMs(), lastUseMs + 1) - clock.nowMs()
  }

  readonly nowMs = (): number => this.#offsetMs + this.#clock.nowMs()

  wrote(sizeBytes: number, capacityBytes: number): void {
    this.#stepBytes += sizeBytes
    if (this.#stepBytes < capacityBytes * STEP_SHARE) return
    this.#stepBytes = 0
    this.#previousStepAtMs = this.#stepAtMs
    this.#stepAtMs = this.nowMs()
  }

  /** Whether a use now must be recorded. */
  isOutdated(usedAtMs: number): boolean {
    return usedAtMs < this.#stepAtMs || this.nowMs() - usedAtMs >= USED_RESOLUTION_MS
  }

  /** When the step before the current one began. */
  get newestSinceMs(): number {
    return this.#previousStepAtMs
  }
}
