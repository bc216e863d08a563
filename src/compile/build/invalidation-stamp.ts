/** The mesh's invalidation stamp (job/cached-results.ts) for one build. Offline, the last known stamp counts. */
import type { Clock } from '../../base/clock.ts'
import { CacheStamp } from '../../wire/api/api.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { Client } from '../../client/api/client.ts'
import type { LocalCache } from '../job/local-cache.ts'

const REFRESH_MS = 30_000
/** A cache hit waits this long for a mesh that does not answer. For `REFRESH_MS` after that, no hit waits. */
const WAIT_MS = 3_000
const LAST_KNOWN = sha256('last known')
const TIMED_OUT_AT = sha256('timed out at')

interface Deps {
  readonly clock: Clock
  readonly cache: LocalCache
  /** Undefined for a build that must not contact the mesh. */
  readonly connect: (() => Promise<Client>) | undefined
}

export class InvalidationStamp implements Disposable {
  readonly #deps: Deps
  readonly #lifetime = new AbortController()
  #first: string | undefined
  #current: Promise<string | undefined> | undefined
  #askedAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Never rejects. */
  current(): Promise<string | undefined> {
    const nowMs = this.#deps.clock.nowMs()
    if (this.#current === undefined || nowMs - this.#askedAtMs >= REFRESH_MS) {
      this.#askedAtMs = nowMs
      this.#current = this.#answerOrLastKnown()
    }
    return this.#current
  }

  /** The stamp for new results. A request repeats its earlier results, so they all get the build's first stamp. */
  async first(): Promise<string | undefined> {
    if (this.#first === undefined) await this.current()
    return this.#first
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
    this.#first ??= stamp
    return stamp
  }

  async #ask(): Promise<string | undefined> {
    const { connect, cache } = this.#deps
    if (connect === undefined) return undefined
    using client = await connect()
    const { signal } = this.#lifetime
    const answer = await client.json(CacheStamp, '/api/cache-stamp', { signal })
    if (answer.invalidations === null) return undefined
    // The stamp of an older root changes at each revocation too, and on other occasions.
    const stamp = answer.invalidations ?? answer.stamp
    if (cache.get('stamp', LAST_KNOWN)?.toString() !== stamp)
      cache.set('stamp', LAST_KNOWN, Buffer.from(stamp))
    this.#first ??= stamp
    this.#current = Promise.resolve(stamp)
    return stamp
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort()
  }
}
