/**
 * Stored results whose signatures were checked lately. A signature holds for its bytes: the same bytes are not checked
 * again, which costs a third of a millisecond, and others are.
 */
import { oldestOf } from '../base/oldest.ts'
import type { Digest } from '../wire/digest.ts'
import type { ActionResult, SignedResult } from '../wire/result.ts'

/** About 4 KiB each. */
const OPENED_MAX = 4_096

export interface CachedResult {
  readonly signed: SignedResult
  readonly result: ActionResult
}

export class OpenedResults {
  /** By action, the one that was used longest ago first. */
  readonly #opened = new Map<
    Digest,
    { readonly bytes: Uint8Array; readonly cached: CachedResult }
  >()

  /** The result that `bytes` were opened as. */
  find(action: Digest, bytes: Uint8Array): CachedResult | undefined {
    const opened = this.#opened.get(action)
    if (opened === undefined || Buffer.compare(opened.bytes, bytes) !== 0) return undefined
    this.#opened.delete(action)
    this.#opened.set(action, opened)
    return opened.cached
  }

  /** `cached` is what `bytes` say, with signatures that hold. */
  add(bytes: Uint8Array, cached: CachedResult): void {
    const { action } = cached.result
    this.#opened.delete(action)
    for (const oldest of oldestOf(this.#opened, OPENED_MAX)) this.#opened.delete(oldest)
    this.#opened.set(action, { bytes, cached })
  }
}
