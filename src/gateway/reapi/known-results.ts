/**
 * Results of actions that were run or found for clients of this node, so that they hear of them without a request. A result
 * counts as long as the root's cache stamp stays the same, and all that it names is in the store. What a client has built
 * itself is for its own user alone.
 */
import type { Clock } from '../../base/clock.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { ClientText } from './client-text.ts'
import { missingOf } from './stored-blobs.ts'
import type { Origin } from '../cache/executed-results.ts'

/** In memory, of all results together. */
const RESULTS_BYTES_MAX = 64 * 1024 * 1024
/** What a digest takes there. */
const REF_BYTES = 200
/** Measured: the key, the origin and the objects of one result. */
const RESULT_OVERHEAD_BYTES = 900
/** The root is asked for its cache stamp again after this. */
const STAMP_MS = 500

export interface Result {
  /** `ActionResult`. */
  readonly bytes: Uint8Array
  readonly refs: readonly BlobRef[]
  /** Set for a result that the mesh has built. */
  readonly origin?: Origin
}

interface Teller {
  /** How the names in the result are written. */
  readonly text: ClientText
  /** Who says so; the mesh where it is left out. */
  readonly user?: string | undefined
}

interface Deps {
  readonly clock: Clock
  readonly store: BlobStore
  /** Changes whenever a result that was a cache hit may be none any more. */
  readonly cacheStamp: () => Promise<string>
}

export class KnownResults {
  readonly #deps: Deps
  /** Those that were added first come first. */
  readonly #results = new Map<string, Result & { readonly stamp: Promise<string | undefined> }>()
  #bytes = 0
  #looked: { readonly atMs: number; readonly stamp: Promise<string | undefined> } | undefined

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** A result that has just replaced another has changed the stamp. */
  expireStamp(): void {
    this.#looked = undefined
  }

  /** The client of a new result does not wait for the root's stamp; only a later lookup does. */
  add(action: Digest, result: Result, { text, user }: Teller): void {
    const stamp = this.#stamp()
    const key = keyOf(action, { text, user })
    this.#forget(key)
    this.#results.set(key, { ...result, stamp })
    this.#bytes += bytesOf(result)
    for (const oldest of this.#results.keys()) {
      if (this.#bytes <= RESULTS_BYTES_MAX) return
      this.#forget(oldest)
    }
  }

  async find(action: Digest, { text, user }: Teller): Promise<Result | undefined> {
    return (
      (await this.#find(keyOf(action, { text, user }))) ??
      (await this.#find(keyOf(action, { text })))
    )
  }

  /** Drops what the user has uploaded for the action, since the mesh has now given that user a result. */
  forgetUploaded(action: Digest, teller: Teller): void {
    this.#forget(keyOf(action, teller))
  }

  async #areHere(refs: readonly BlobRef[]): Promise<boolean> {
    return (await missingOf(this.#deps.store, refs)).length === 0
  }

  async #find(key: string): Promise<Result | undefined> {
    const result = this.#results.get(key)
    if (result === undefined) return undefined
    const [then, now] = await Promise.all([result.stamp, this.#stamp()])
    if (now === undefined || then !== now) return undefined
    return (await this.#areHere(result.refs)) ? result : undefined
  }

  #forget(key: string): void {
    const result = this.#results.get(key)
    if (result !== undefined) this.#bytes -= bytesOf(result)
    this.#results.delete(key)
  }

  /** Undefined while the mesh does not tell: then nothing is known of any result. */
  #stamp(): Promise<string | undefined> {
    const { clock, cacheStamp } = this.#deps
    const nowMs = clock.nowMs()
    if (this.#looked === undefined || nowMs - this.#looked.atMs > STAMP_MS)
      this.#looked = { atMs: nowMs, stamp: cacheStamp().catch(() => undefined) }
    return this.#looked.stamp
  }
}

const keyOf = (action: Digest, { text, user = '' }: Teller): string =>
  `${action} ${text.name} ${user}`

const bytesOf = ({ bytes, refs }: Result): number =>
  RESULT_OVERHEAD_BYTES + bytes.byteLength + refs.length * REF_BYTES
