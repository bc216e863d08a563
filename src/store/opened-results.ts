/**
 * Stored results whose signatures were checked lately. A signature holds for its bytes: the same bytes are not checked
 * again, which costs a third of a millisecond, and others are.
 */
import { oldestOf } from '../base/oldest.ts'
import { encodeBriefly } from '../wire/codec/cbor.ts'
import type { Digest } from '../wire/digest.ts'
import { SignedResult, type ActionResult } from '../wire/result.ts'

/** About 3 KiB each. */
const OPENED_MAX = 4_096

export interface CachedResult {
  readonly signed: SignedResult
  readonly result: ActionResult
}

export class OpenedResults {
  /** By action, the one that was used longest ago first. */
  readonly #opened = new Map<Digest, CachedResult>()

  /** The result that has these very bytes. */
  find(action: Digest, bytes: Uint8Array): CachedResult | undefined {
    const opened = this.#opened.get(action)
    if (opened === undefined) return undefined
    if (Buffer.compare(encodeBriefly(SignedResult, opened.signed), bytes) !== 0) return undefined
    this.#opened.delete(action)
    this.#opened.set(action, opened)
    return opened
  }

  /** The signatures of `cached` hold. */
  add(cached: CachedResult): void {
    const { action } = cached.result
    this.#opened.delete(action)
    for (const oldest of oldestOf(this.#opened, OPENED_MAX)) this.#opened.delete(oldest)
    this.#opened.set(action, cached)
  }
}
