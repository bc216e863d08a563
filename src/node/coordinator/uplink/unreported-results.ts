/** Tracks results that this node coordinated and has not yet reported to the nodes above. */
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { SignedResult } from '../../../wire/jobs/result.ts'
import { OFFERED_RESULTS_MAX } from '../../../wire/work/work-messages.ts'

/** Maximum number of unreported results. The oldest is dropped, and rebuilt upstream if needed. */
const UNSHARED_MAX = 10_000

export class UnreportedResults {
  readonly #results = new BoundedMap<SignedResult, true>(UNSHARED_MAX)
  #isSharing = false

  get size(): number {
    return this.#results.size
  }

  add(results: readonly SignedResult[]): void {
    for (const result of results) this.#results.set(result, true)
  }

  /**
   * Sends in batches the results whose builder and coordinator the parent knows; it would reject others. If `tell`
   * throws, the remaining results stay queued.
   */
  async share(
    isKnown: (peerId: string) => boolean,
    tell: (results: readonly SignedResult[]) => Promise<void>,
  ): Promise<void> {
    if (this.#isSharing) return
    this.#isSharing = true
    try {
      for (;;) {
        const known = this.#results
          .keys()
          .filter(({ builder, owner }) => isKnown(builder.peerId) && isKnown(owner?.peerId ?? ''))
        const some = [...known.take(OFFERED_RESULTS_MAX)]
        if (some.length === 0) return
        await tell(some)
        for (const result of some) this.#results.delete(result)
      }
    } finally {
      this.#isSharing = false
    }
  }
}
