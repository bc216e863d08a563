/**
 * Enforces memory limits by polling where there are no cgroups, as in some containers. It kills a build that exceeds
 * its limit, and the largest build when all together exceed the node's. A build that allocates very fast may meet the
 * kernel's OOM killer first.
 */
interface Watched {
  /** Infinite where nothing is declared. */
  readonly limitBytes: number
  /** Ends the build, for want of memory. */
  exceed(): void
}

export class MemoryWatch {
  readonly #maxBytes: number
  readonly #held = new Map<Watched, number>()

  /** `maxBytes` is for all builds together. */
  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  /** To be called with what the processes of a build have now. */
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

  /** Whether a build with so much should be looked at more often. */
  isNear(build: Watched, bytes: number): boolean {
    return bytes > Math.min(build.limitBytes, this.#maxBytes) / 2
  }

  /** Its processes are gone. */
  forget(build: Watched): void {
    this.#held.delete(build)
  }
}
