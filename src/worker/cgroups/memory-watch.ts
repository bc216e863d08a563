/**
 * Enforces memory limits by polling where there are no cgroups, as in some containers. It kills a build that exceeds
 * its limit, and the largest build when all together exceed the node's. A build that allocates very fast may meet the
 * kernel's OOM killer first.
 */
interface Watched {
  /** The build's memory limit; Infinity if none is declared. */
  readonly limitBytes: number
  /** Kills the build as out of memory. */
  exceed(): void
}

export class MemoryWatchdog {
  readonly #maxBytes: number
  readonly #held = new Map<Watched, number>()

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  /** Records a build's current memory use, and enforces the limits. */
  saw(build: Watched, bytes: number): void {
    this.#held.set(build, bytes)
    if (bytes > build.limitBytes) {
      build.exceed()
      return
    }
    const all = [...this.#held]
    if (all.reduce((sum, [, held]) => sum + held, 0) <= this.#maxBytes) return
    const [largest] = all.toSorted(([, a], [, b]) => b - a)
    largest?.[0].exceed()
  }

  /** Returns true if the build is close enough to a limit to be sampled more often. */
  isNear(build: Watched, bytes: number): boolean {
    return bytes > Math.min(build.limitBytes, this.#maxBytes) / 2
  }

  forget(build: Watched): void {
    this.#held.delete(build)
  }
}
