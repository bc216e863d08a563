/** Fetches the stamp that changes whenever the mesh invalidates results. Uses the last known one when offline. */
import type { Clock } from '../../base/clock.ts'
import { ReceivedCacheStamp } from '../../wire/api/api.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { Client } from '../../client/api/client.ts'
import type { LocalCache } from '../job/local-cache.ts'

const REFRESH_MS = 30_000
/** How long a local cache hit waits to learn of mesh invalidations. After a timeout, none waits for `REFRESH_MS`. */
const WAIT_MS = 3_000
const LAST_KNOWN = sha256('last known')
const TIMED_OUT_AT = sha256('timed out at')

interface Deps {
  readonly clock: Clock
  readonly cache: LocalCache
  /** Connects to the daemon. Undefined if the build must not contact the mesh. */
  readonly connect: (() => Promise<Client>) | undefined
}

export class InvalidationStampFetcher implements Disposable {
  readonly #deps: Deps
  readonly #lifetime = new AbortController()
  #firstStamp: string | undefined
  #current: Promise<string | undefined> | undefined
  #askedAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Returns the value that changes whenever the mesh invalidates results, refetching it periodically. Never rejects. */
  current(): Promise<string | undefined> {
    const nowMs = this.#deps.clock.nowMs()
    if (this.#current === undefined || nowMs - this.#askedAtMs >= REFRESH_MS) {
      this.#askedAtMs = nowMs
      this.#current = this.#answerOrLastKnown()
    }
    return this.#current
  }

  /**
   * Returns the mesh's cache invalidation state at the build's start. New results are stored with it, so that an
   * invalidation during the build also applies to them.
   */
  async first(): Promise<string | undefined> {
    if (this.#firstStamp === undefined) await this.current()
    return this.#firstStamp
  }

  async #answerOrLastKnown(): Promise<string | undefined> {
    const { clock, cache } = this.#deps
    const timedOutAtMs = Number(cache.get('stamp', TIMED_OUT_AT)?.toString() ?? 0)
    const { promise, resolve } = Promise.withResolvers<string | undefined>()
    const timer = clock.setTimer(WAIT_MS, () => {
      cache.set('stamp', TIMED_OUT_AT, Buffer.from(String(clock.wallMs())))
      resolve(undefined)
    })
    this.#ask().then(resolve, () => resolve(undefined))
    const answer = Math.abs(clock.wallMs() - timedOutAtMs) < REFRESH_MS ? undefined : await promise
    timer.cancel()
    const stamp = answer ?? cache.get('stamp', LAST_KNOWN)?.toString()
    this.#firstStamp ??= stamp
    return stamp
  }

  async #ask(): Promise<string | undefined> {
    const { connect, cache } = this.#deps
    if (connect === undefined) return undefined
    using client = await connect()
    const { signal } = this.#lifetime
    const answer = await client.call('GET /api/cache-stamp', ReceivedCacheStamp, { signal })
    const stamp = answer.invalidations
    if (stamp === null) return undefined
    if (cache.get('stamp', LAST_KNOWN)?.toString() !== stamp)
      cache.set('stamp', LAST_KNOWN, Buffer.from(stamp))
    this.#firstStamp ??= stamp
    this.#current = Promise.resolve(stamp)
    return stamp
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort()
  }
}
