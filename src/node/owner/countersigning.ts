/**
 * The countersignatures for the results of one write. Many are made by other threads, from the moment in which their
 * results come: while this thread hears further nodes, and while the write before is under way.
 */
import { countersignAside, countersignResult, type SignedResult } from '../../wire/result.ts'
import type { Signer } from '../../wire/signature.ts'
import type { CachedResult } from '../../store/opened-results.ts'

/** More results than this in one write are countersigned by other threads: waking those costs as much as a few signatures. */
const SIGNED_HERE_MAX = 16

export class Countersigning {
  readonly #signer: Signer
  /** In the order in which they came, as their builders signed them. */
  readonly #added: CachedResult[] = []
  /** What other threads have made, each at the place of its result. */
  readonly #made: (SignedResult | undefined)[] = []
  /** Signatures that other threads have yet to make. */
  #awaitedCount = 0
  #onAllMade: (() => void) | undefined

  constructor(signer: Signer) {
    this.#signer = signer
  }

  add(result: CachedResult): void {
    this.#added.push(result)
    // In groups, so that the threads are not woken for each result.
    if (this.#added.length - this.#made.length > SIGNED_HERE_MAX) this.#beginRest()
  }

  #beginRest(): void {
    for (const { signed } of this.#added.slice(this.#made.length)) this.#beginAside(signed)
  }

  #beginAside(signed: SignedResult): void {
    const place = this.#made.push(undefined) - 1
    this.#awaitedCount += 1
    countersignAside(signed, this.#signer, (countersigned) => {
      this.#made[place] = countersigned
      this.#awaitedCount -= 1
      if (this.#awaitedCount === 0) this.#onAllMade?.()
    })
  }

  /** All results with both signatures. A signature that no other thread has made is made here. */
  async results(): Promise<CachedResult[]> {
    if (this.#added.length > SIGNED_HERE_MAX) this.#beginRest()
    if (this.#awaitedCount > 0) await new Promise<void>((resolve) => (this.#onAllMade = resolve))
    return this.#added.map(({ result, signed }, place) => ({
      result,
      signed: this.#made[place] ?? countersignResult(signed, this.#signer),
    }))
  }
}
