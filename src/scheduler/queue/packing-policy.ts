/**
 * Tracks the largest recent CPU requirement, to choose between packing and spreading. If jobs need most of a machine,
 * small jobs are packed to keep whole machines free; otherwise they are spread to reduce contention.
 */
/** How long the largest CPU count that a queued job needed is remembered. */
const REMEMBERED_MS = 3_600_000
/** Fraction of a machine's CPUs at which a job counts as large. */
const LARGE_FRACTION = 0.5

export class PackingPolicy {
  #cpus = 1
  #atMs = Number.NEGATIVE_INFINITY

  /** Records that a job class needing `cpus` CPUs was queued. */
  see(cpus: number, nowMs: number): void {
    if (cpus < this.#cpus && nowMs - this.#atMs < REMEMBERED_MS) return
    this.#cpus = cpus
    this.#atMs = nowMs
  }

  /** Returns whether to pack (`tightest`) or spread (`roomiest`) jobs on machines with `cpus` CPUs. */
  orderOn(cpus: number): 'roomiest' | 'tightest' {
    return this.#cpus > 1 && this.#cpus >= LARGE_FRACTION * cpus && this.#cpus <= cpus
      ? 'tightest'
      : 'roomiest'
  }
}
