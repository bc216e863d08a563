/**
 * A memory cache of action results, so that this node can answer lookups without submitting a request. An entry is
 * valid while the root's cache stamp is unchanged and its blobs are available. A result that a client uploads is
 * visible only to that user.
 */
import type { Clock } from '../../base/clock.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { findMissingBlobs } from './stored-blobs.ts'
import type { ResultProvenance } from '../cache/executed-results.ts'

const RESULTS_BYTES_MAX = 64 * 1024 * 1024
/** Estimated memory per blob reference. */
const REF_BYTES = 200
/** Measured memory overhead of one result. */
const RESULT_OVERHEAD_BYTES = 900
/** How long the root's cache version, which changes on each invalidation, is reused before it is fetched again. */
const STAMP_MS = 500

export interface EncodedActionResult {
  /** The encoded `ActionResult` message. */
  readonly bytes: Uint8Array
  readonly refs: readonly BlobRef[]
  /** Set for a result that the mesh has built. */
  readonly origin?: ResultProvenance
}

interface Teller {
  /** Such clients get only the results that were checked for them. */
  readonly isAsciiOnly: boolean
  /** The user who uploaded the result. Absent if the mesh built it. */
  readonly user?: string | undefined
}

/** Whether other nodes can supply the blobs that the store lacks. */
type AreHeld = (absent: readonly BlobRef[]) => Promise<boolean>

interface Deps {
  readonly clock: Clock
  readonly store: BlobStore
  /** Returns a stamp that changes whenever a cached result may have been invalidated. */
  readonly cacheStamp: () => Promise<string>
}

export class LocalResultCache {
  readonly #deps: Deps
  /** Cached results, oldest first. */
  readonly #results = new Map<
    string,
    EncodedActionResult & { readonly stamp: Promise<string | undefined> }
  >()
  #bytes = 0
  #looked: { readonly atMs: number; readonly stamp: Promise<string | undefined> } | undefined

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Makes the next lookup fetch the root's cache version again. Call after a cached result was replaced. */
  expireStamp(): void {
    this.#looked = undefined
  }

  /** Caches a result with the root's current cache version. Lookups of it wait until that version has been fetched. */
  add(action: Digest, result: EncodedActionResult, { isAsciiOnly, user }: Teller): void {
    const stamp = this.#stamp()
    const key = keyOf(action, { isAsciiOnly, user })
    this.#forget(key)
    this.#results.set(key, { ...result, stamp })
    this.#bytes += bytesOf(result)
    for (const oldest of this.#results.keys()) {
      if (this.#bytes <= RESULTS_BYTES_MAX) return
      this.#forget(oldest)
    }
  }

  async find(
    action: Digest,
    { isAsciiOnly, user }: Teller,
    areHeld?: AreHeld,
  ): Promise<EncodedActionResult | undefined> {
    return (
      (await this.#find(keyOf(action, { isAsciiOnly, user }), areHeld)) ??
      (await this.#find(keyOf(action, { isAsciiOnly }), areHeld))
    )
  }

  /** Drops the result that the user uploaded for the action, since the mesh has now built one for that user. */
  forgetUploaded(action: Digest, teller: Teller): void {
    this.#forget(keyOf(action, teller))
  }

  async #find(key: string, areHeld: AreHeld | undefined): Promise<EncodedActionResult | undefined> {
    const result = this.#results.get(key)
    if (result === undefined) return undefined
    const [then, now] = await Promise.all([result.stamp, this.#stamp()])
    if (now === undefined || then !== now) return undefined
    const absent = await findMissingBlobs(this.#deps.store, result.refs)
    return absent.length === 0 || (await areHeld?.(absent)) === true ? result : undefined
  }

  #forget(key: string): void {
    const result = this.#results.get(key)
    if (result !== undefined) this.#bytes -= bytesOf(result)
    this.#results.delete(key)
  }

  /** Returns the root's cache version, which changes on invalidation. If undefined (unavailable), all lookups miss. */
  #stamp(): Promise<string | undefined> {
    const { clock, cacheStamp } = this.#deps
    const nowMs = clock.nowMs()
    if (this.#looked === undefined || nowMs - this.#looked.atMs > STAMP_MS)
      this.#looked = { atMs: nowMs, stamp: cacheStamp().catch(() => undefined) }
    return this.#looked.stamp
  }
}

const keyOf = (action: Digest, { isAsciiOnly, user = '' }: Teller): string =>
  `${action} ${isAsciiOnly} ${user}`

const bytesOf = ({ bytes, refs }: EncodedActionResult): number =>
  RESULT_OVERHEAD_BYTES + bytes.byteLength + refs.length * REF_BYTES
