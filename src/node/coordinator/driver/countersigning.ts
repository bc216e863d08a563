/**
 * Countersigns the results of one journal write. Large batches are signed on other threads, in parallel with message
 * handling and the previous write.
 */
import { countersignAside, countersignResult, type SignedResult } from '../../../wire/result.ts'
import type { Signer } from '../../../wire/signature.ts'
import type { CachedResult } from '../../../store/opened-results.ts'

/** More results than this in one write are countersigned by other threads: waking those costs as much as a few signatures. */
const SIGNED_HERE_MAX = 16
/** Before the write, so many are handed to those threads together: a thread that is woken may displace this one. */
const BEGUN_AT_ONCE = 128

export class Countersigning {
  readonly #signer: Signer
  /** In the order in which they came, as their builders signed them. */
  readonly #added: CachedResult[] = []
  /** The countersigned results that other threads have made, each at the place of its result. */
  readonly #made: (SignedResult | undefined)[] = []
  /** Signatures that other threads have yet to make. */
  #awaitedCount = 0
  #onAllMade: (() => void) | undefined

  constructor(signer: Signer) {
    this.#signer = signer
  }

  add(result: CachedResult): void {
    this.#added.push(result)
    if (this.#added.length - this.#made.length >= BEGUN_AT_ONCE) this.#beginRest()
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
