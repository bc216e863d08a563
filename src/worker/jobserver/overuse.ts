/**
 * Detects a build that runs more jobs than it was given: a recipe with its own `make -j8` silently bypasses the
 * jobserver. Pure. The overuse has to last, since peaks are normal (a pipe of two programs counts as two).
 */

/** Number of consecutive samples that must exceed the limit. */
const LOOKS = 3
/** Minimum tolerated excess, in CPUs. The tolerance is a quarter of the job count if that is larger. */
const SLACK = 1.25

export class CpuOveruseDetector {
  #looks = 0
  #least = Number.POSITIVE_INFINITY
  #isTold = false

  /** Adds a sample. The first time overuse has lasted `LOOKS` samples, returns their minimum; otherwise undefined. */
  look(busy: number, jobs: number): number | undefined {
    if (busy <= jobs + Math.max(SLACK, jobs / 4)) {
      this.#looks = 0
      this.#least = Number.POSITIVE_INFINITY
      return undefined
    }
    this.#looks++
    this.#least = Math.min(this.#least, busy)
    if (this.#looks < LOOKS || this.#isTold) return undefined
    this.#isTold = true
    return this.#least
  }
}
