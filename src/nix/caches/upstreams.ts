/** Client for upstream binary caches, such as cache.nixos.org. A narinfo is accepted only if a trusted key signed it. */
import { setMaxListeners } from 'node:events'
import { request, type Dispatcher } from 'undici'
import { sleep, type Clock, type Timer } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { isAbsentStatus, readNarInfoText, parseNarInfo, type NarInfo } from './narinfo.ts'
import { guixSignedPartOf, UpstreamKeys } from './upstream-keys.ts'
import { hashPartOfPath } from '../encoding/store-path.ts'
import { openRedirectingAgent, withoutPassword } from '../../io/net/external-http.ts'
import { decodedBodyOf } from '../archives/content-encoding.ts'

/** How long a miss is cached, and the check that an archive exists. */
const ABSENT_MS = 30_000
/** How long a hit is cached. Upstream caches evict only objects that were unused for weeks. */
const PRESENT_MS = 3600_000
/** How long a cache's failure is repeated without asking it. */
const FAILED_MS = 5_000
/** For this long after a failure, a lookup with `fallback` waits only for a probe of the cache, and not for retries. */
const BROKEN_MS = 60_000
/** Pauses before the retries of a lookup, as in Nix. No retry starts later than `RETRYING_MS` after the first try. */
const RETRY_PAUSES_MS = [250, 500, 1_000, 2_000, 2_000]
const RETRYING_MS = 15_000
const ANSWER_MS = 10_000
/** Hedging delay, after which the next cache is queried too. */
const SILENT_MS = 500
const CONNECTIONS_MAX = 32
/** Maximum number of cached lookups, at about 500 bytes each. */
const KNOWN_MAX = 100_000
const PUBLIC_KEYS: Readonly<Record<string, string>> = {
  'https://cache.nixos.org/': 'cache.nixos.org-1:6NCHdD59X431o0gWypbMrAURkbJ16ZPMQFGspcDShjY=',
  'https://ci.guix.gnu.org/': '8D156F295D24B0D9A86FA5741A840FF2D24F60F7B6C4134814AD55625971B394',
  'https://bordeaux.guix.gnu.org/':
    '7D602902D3A2DBB83F8A0FB98602A754C5493B0B778C8D1DD4E0F41DE14DE34F',
}

export const FALLBACK_HINT =
  'try again later, or build from source what it may have: mesh submit --fallback, or for Nix and Guix a node without --strict-upstreams'

export const builtInKeysOf = (urls: readonly string[]): string[] =>
  urls.flatMap((url) => PUBLIC_KEYS[url] ?? [])

export interface UpstreamLookup {
  /** Whether a cache that fails counts as a miss. */
  readonly fallback?: boolean | undefined
  /** Receives the failure that `fallback` has turned into a miss. */
  readonly onFallback?: (error: unknown) => void
  /** Whether a cache that lists the object, but has lost its archive, counts as a miss. */
  readonly checksArchive?: boolean
}

interface Question {
  readonly fallback: boolean
  readonly checksArchive: boolean
}

type Log = Readonly<Record<'warn' | 'debug', (fields: object, message: string) => void>>

interface Deps {
  readonly clock: Clock
  readonly log: Log
  /** If set, a cache that fails before its first response is reported once, and then skipped. */
  readonly onUnreachable?: (error: MeshError) => void
}

interface Cache {
  readonly url: string
  readonly dispatcher: Dispatcher
  contact?: 'responded' | 'unreachable'
  failure?: Failure | undefined
}

interface Failure {
  readonly atMs: number
  readonly error: MeshError
  /** Resolves when the one probe that follows this failure has ended, or has been silent for `SILENT_MS`. */
  probed?: Promise<unknown>
}

interface Known {
  readonly info: NarInfo | undefined
  readonly atMs: number
  readonly isChecked: boolean
}

export class UpstreamCacheClient implements AsyncDisposable {
  readonly keys: UpstreamKeys
  readonly #clock: Clock
  readonly #log: Log
  readonly #onUnreachable: Deps['onUnreachable']
  readonly #closed = new AbortController()
  readonly #urls: readonly string[]
  #caches: readonly Cache[] | undefined
  readonly #known = new BoundedMap<string, Known>(KNOWN_MAX)
  readonly #asking = new Map<string, Promise<NarInfo | undefined>>()

  /** `urls` are queried in order; each ends with a slash. */
  constructor(
    deps: Deps,
    { urls, keys }: { readonly urls: readonly string[]; readonly keys: readonly string[] },
  ) {
    this.#clock = deps.clock
    this.#log = deps.log
    this.#onUnreachable = deps.onUnreachable
    setMaxListeners(0, this.#closed.signal)
    this.#urls = urls
    this.keys = new UpstreamKeys(keys)
  }

  /** Whether one of the caches has this address of a file. */
  isOfCache(url: string): boolean {
    return this.#urls.some((cache) => url.startsWith(withoutPassword(cache)))
  }

  /** The cache clients, opened lazily because loading CA certificates takes 100 ms. */
  get #all(): readonly Cache[] {
    this.#caches ??= this.#urls.map((url) => ({
      url,
      dispatcher: openRedirectingAgent(url, {
        connectMs: ANSWER_MS,
        headersTimeout: ANSWER_MS,
        bodyTimeout: ANSWER_MS,
        connections: CONNECTIONS_MAX,
      }),
    }))
    return this.#caches
  }

  /**
   * Returns the narinfo for a store path hash, with an absolute URL. Without `fallback`, throws MESH0504 if a cache that
   * may have it fails. Such a lookup is never cached as a miss.
   */
  async find(
    hash: string,
    { fallback = false, checksArchive = false, onFallback }: UpstreamLookup = {},
  ): Promise<NarInfo | undefined> {
    try {
      return await this.#findOrThrow(hash, { fallback, checksArchive })
    } catch (error) {
      if (!fallback || !hasCode(error, 'MESH0504')) throw error
      onFallback?.(error)
      return undefined
    }
  }

  async #findOrThrow(
    hash: string,
    { fallback, checksArchive }: Question,
  ): Promise<NarInfo | undefined> {
    if (this.#urls.length === 0) return undefined
    const known = this.#known.get(hash)
    const hitMs = checksArchive ? (known?.isChecked ? ABSENT_MS : 0) : PRESENT_MS
    const lastsMs = known?.info === undefined ? ABSENT_MS : hitMs
    if (known !== undefined && this.#clock.nowMs() - known.atMs < lastsMs) return known.info
    const key = `${hash} ${fallback} ${checksArchive}`
    const asking = this.#asking.get(key)
    if (asking !== undefined) return asking
    const answer = this.#ask(hash, { fallback, checksArchive }).finally(() =>
      this.#asking.delete(key),
    )
    this.#asking.set(key, answer)
    return answer
  }

  /** Records a miss for an object whose archive is corrupt, so that clients build it instead. */
  lacks(hash: string): void {
    this.#remember(hash, undefined, true)
  }

  /** Makes the next lookup ask the caches, if the last one was a hit. */
  forget(hash: string): void {
    if (this.#known.get(hash)?.info !== undefined) this.#known.delete(hash)
  }

  /** Queries the caches with hedging, and returns the first hit. */
  async #ask(hash: string, { fallback, checksArchive }: Question): Promise<NarInfo | undefined> {
    const errors: unknown[] = []
    const asked: Promise<unknown>[] = []
    const hit = Promise.withResolvers<NarInfo>()
    for (const cache of this.#all) {
      if (cache.contact === 'unreachable') continue
      if (fallback) await this.#probe(cache, hash)
      const { failure } = cache
      if (failure && this.#clock.nowMs() - failure.atMs < (fallback ? BROKEN_MS : FAILED_MS)) {
        errors.push(failure.error)
        continue
      }
      const answer = this.#askWithRetries(cache, hash)
        .then(async (info) => {
          if (!info || (checksArchive && (await isLost(cache, info)))) return undefined
          hit.resolve(info)
          return info
        })
        .catch((error: unknown) => void errors.push(error))
      asked.push(answer)
      if ((await this.#forAWhile([hit.promise, answer])) !== undefined) break
    }
    const info = await Promise.race([hit.promise, Promise.all(asked).then(() => undefined)])
    if (info === undefined && errors.length > 0) throw errors[0]
    this.#remember(hash, info, checksArchive)
    return info
  }

  /** Asks a cache that has failed lately once more, and forgets its failure if it responds. */
  async #probe(cache: Cache, hash: string): Promise<void> {
    const { failure } = cache
    if (failure === undefined) return
    const ageMs = this.#clock.nowMs() - failure.atMs
    if (ageMs < FAILED_MS || ageMs >= BROKEN_MS) return
    failure.probed ??= this.#forAWhile([
      this.#askOne(cache, hash).then(
        () => void (cache.failure = undefined),
        (error: unknown) => void this.#failed(cache, messageOf(error)),
      ),
    ])
    await failure.probed
  }

  async #forAWhile<T>(answers: readonly Promise<T>[]): Promise<T | undefined> {
    let timer: Timer | undefined
    const silence = new Promise<undefined>((resolve) => {
      timer = this.#clock.setTimer(SILENT_MS, () => resolve(undefined))
    })
    try {
      return await Promise.race([...answers, silence])
    } finally {
      timer?.cancel()
    }
  }

  async #askWithRetries(cache: Cache, hash: string): Promise<NarInfo | undefined> {
    const untilMs = this.#clock.nowMs() + RETRYING_MS
    for (let tries = 0; ; tries++)
      try {
        const info = await this.#askOne(cache, hash)
        cache.failure = undefined
        return info
      } catch (error) {
        const pauseMs = RETRY_PAUSES_MS[tries]
        if (pauseMs === undefined || this.#clock.nowMs() >= untilMs) {
          const failure = this.#failed(cache, messageOf(error))
          if (this.#onUnreachable === undefined || cache.contact === 'responded') throw failure
          if (cache.contact === undefined) this.#onUnreachable(failure)
          cache.contact = 'unreachable'
          return undefined
        }
        await sleep(this.#clock, pauseMs, this.#closed.signal)
      }
  }

  #failed(cache: Cache, reason: string): MeshError {
    this.#log.warn({ cache: cache.url, reason }, 'a binary cache does not answer')
    const error = new MeshError(
      'MESH0504',
      `the binary cache ${withoutPassword(cache.url)} cannot be queried: ${reason}`,
      { hints: [FALLBACK_HINT] },
    )
    cache.failure = { atMs: this.#clock.nowMs(), error }
    return error
  }

  #remember(hash: string, info: NarInfo | undefined, isChecked: boolean): void {
    this.#known.setNewest(hash, { info, isChecked, atMs: this.#clock.nowMs() })
  }

  async #askOne(cache: Cache, hash: string): Promise<NarInfo | undefined> {
    const { url, dispatcher } = cache
    const response = await request(new URL(`${hash}.narinfo`, url), { dispatcher })
    const { statusCode, body } = response
    cache.contact = 'responded'
    const text = await readNarInfoText(statusCode === 200 ? decodedBodyOf(response) : body)
    if (isAbsentStatus(statusCode)) return undefined
    if (statusCode !== 200) throw new Error(`HTTP status ${statusCode}`)
    const info = parseNarInfo(text)
    if (info === undefined) throw new Error('the response is not a narinfo')
    if (hashPartOfPath(info.path) !== hash) {
      this.#log.warn({ cache: url, hash }, 'a binary cache tells of something else')
      return undefined
    }
    const guixSigned = guixSignedPartOf(text)
    const signers = await this.keys.signersOf({ ...info, guixSigned })
    if (signers.length === 0) {
      this.#log.debug({ cache: url, path: info.path }, 'no known key has signed an object')
      return undefined
    }
    const others = this.#urls.filter((other) => other !== url)
    const { isKept: _, guixSigned: _claimed, ...told } = info
    return {
      ...told,
      ...(guixSigned && { guixSigned }),
      signers,
      url: new URL(info.url, url).href,
      caches: others,
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closed.abort()
    await Promise.all((this.#caches ?? []).map(({ dispatcher }) => dispatcher.destroy()))
  }
}

/** Whether the cache says that it lacks the archive. Other failures are left to the download, which is retried. */
async function isLost({ url: base, dispatcher }: Cache, { url }: NarInfo): Promise<boolean> {
  // The dispatcher sends the cache's login, which no other server may get.
  if (new URL(url).origin !== new URL(base).origin) return false
  const isAbsent = async (method: 'HEAD' | 'GET'): Promise<boolean> => {
    // By default, undici closes the connection after each HEAD.
    const { statusCode, body } = await request(url, { dispatcher, method, reset: false })
    await body.dump()
    return isAbsentStatus(statusCode)
  }
  try {
    // Some servers, and presigned URLs, refuse only HEAD.
    return (await isAbsent('HEAD')) && (await isAbsent('GET'))
  } catch {
    return false
  }
}
