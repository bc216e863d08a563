/** Client for upstream binary caches, such as cache.nixos.org. A narinfo is accepted only if a trusted key signed it. */
import type { Logger } from 'pino'
import { request, type Dispatcher } from 'undici'
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { isSigned, readNarInfoText, parseNarInfo, type NarInfo } from '../../nix/narinfo.ts'
import { hashPartOfPath } from '../../nix/store-path.ts'
import { openRedirectingAgent } from '../../store/external-http.ts'

/** How long a miss is cached. */
const ABSENT_MS = 30_000
/** How long a hit is cached. Upstream caches evict only objects that were unused for weeks. */
const PRESENT_MS = 3600_000
/** How long a cache is skipped after a failure. */
const BROKEN_MS = 60_000
const ANSWER_MS = 10_000
/** Hedging delay, after which the next cache is queried too. */
const SILENT_MS = 500
const CONNECTIONS_MAX = 32
/** Maximum number of cached lookups, at about 500 bytes each. */
const KNOWN_MAX = 100_000
const PUBLIC_KEYS: Readonly<Record<string, string>> = {
  'https://cache.nixos.org/': 'cache.nixos.org-1:6NCHdD59X431o0gWypbMrAURkbJ16ZPMQFGspcDShjY=',
  'https://ci.guix.gnu.org/': '8D156F295D24B0D9A86FA5741A840FF2D24F60F7B6C4134814AD55625971B394',
}

interface Cache {
  readonly url: string
  readonly dispatcher: Dispatcher
  brokenUntilMs: number
}

interface Known {
  readonly info: NarInfo | undefined
  readonly atMs: number
}

export class UpstreamCacheClient implements AsyncDisposable {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #urls: readonly string[]
  readonly #nixKeys: readonly string[]
  /** Trusted Guix keys, in hex. */
  readonly #guixKeys: ReadonlySet<string>
  #caches: readonly Cache[] | undefined
  readonly #known = new BoundedMap<string, Known>(KNOWN_MAX)
  readonly #asking = new Map<string, Promise<NarInfo | undefined>>()

  /** `urls` are queried in order; each ends with a slash. */
  constructor(
    deps: { readonly clock: Clock; readonly log: Logger },
    { urls, keys }: { readonly urls: readonly string[]; readonly keys: readonly string[] },
  ) {
    this.#clock = deps.clock
    this.#log = deps.log
    this.#urls = urls
    const all = [...keys, ...urls.flatMap((url) => PUBLIC_KEYS[url] ?? [])]
    this.#nixKeys = all.filter((key) => key.includes(':'))
    this.#guixKeys = new Set(
      all.filter((key) => !key.includes(':')).map((key) => key.toLowerCase()),
    )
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
      brokenUntilMs: 0,
    }))
    return this.#caches
  }

  /** Returns the narinfo for a store path hash, with an absolute URL. */
  async find(hash: string): Promise<NarInfo | undefined> {
    if (this.#urls.length === 0) return undefined
    const known = this.#known.get(hash)
    const lastsMs = known?.info === undefined ? ABSENT_MS : PRESENT_MS
    if (known !== undefined && this.#clock.nowMs() - known.atMs < lastsMs) return known.info
    const asking = this.#asking.get(hash)
    if (asking !== undefined) return asking
    const answer = this.#ask(hash).finally(() => this.#asking.delete(hash))
    this.#asking.set(hash, answer)
    return answer
  }

  /** Records a miss for an object that a cache lists but fails to send, so that clients build it instead. */
  lacks(hash: string): void {
    this.#remember(hash, undefined)
  }

  /** Queries the caches with hedging, and returns the first hit. */
  async #ask(hash: string): Promise<NarInfo | undefined> {
    const doubt = { isThere: false }
    const asked: Promise<NarInfo>[] = []
    const first = (): Promise<NarInfo | undefined> => Promise.any(asked).catch(() => undefined)
    for (const cache of this.#all) {
      if (cache.brokenUntilMs > this.#clock.nowMs()) {
        doubt.isThere = true
        continue
      }
      const answer = this.#answerOf(cache, hash, doubt)
      asked.push(answer)
      const info = await this.#forAWhile([first(), answer.catch(() => undefined)])
      if (info !== undefined) break
    }
    const info = await first()
    if (info !== undefined || !doubt.isThere) this.#remember(hash, info)
    return info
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

  /** Queries one cache. Rejects on a miss or a failure. */
  async #answerOf(cache: Cache, hash: string, doubt: { isThere: boolean }): Promise<NarInfo> {
    let info: NarInfo | undefined
    try {
      info = await this.#askOne(cache, hash)
    } catch (error) {
      doubt.isThere = true
      cache.brokenUntilMs = this.#clock.nowMs() + BROKEN_MS
      this.#log.warn(
        { cache: cache.url, reason: messageOf(error) },
        'a binary cache does not answer',
      )
    }
    if (info === undefined) throw new Error('not there')
    return info
  }

  #remember(hash: string, info: NarInfo | undefined): void {
    this.#known.setNewest(hash, { info, atMs: this.#clock.nowMs() })
  }

  async #askOne({ url, dispatcher }: Cache, hash: string): Promise<NarInfo | undefined> {
    const { statusCode, body } = await request(new URL(`${hash}.narinfo`, url), { dispatcher })
    const text = await readNarInfoText(body)
    // Some caches respond with 403 for a missing object.
    if (statusCode === 404 || statusCode === 403) return undefined
    if (statusCode !== 200) throw new Error(`HTTP status ${statusCode}`)
    const info = parseNarInfo(text)
    if (info === undefined || hashPartOfPath(info.path) !== hash) {
      this.#log.warn({ cache: url, hash }, 'a binary cache tells of something else')
      return undefined
    }
    if (!isSigned(info, this.#nixKeys) && !(await this.#isSignedByGuix(text))) {
      this.#log.debug({ cache: url, path: info.path }, 'no known key has signed an object')
      return undefined
    }
    const others = this.#urls.filter((other) => other !== url)
    return { ...info, url: new URL(info.url, url).href, caches: others }
  }

  async #isSignedByGuix(text: string): Promise<boolean> {
    if (this.#guixKeys.size === 0) return false
    const { verifyGuixSignature } = await import('../../nix/guix-signature.ts')
    return this.#guixKeys.has(verifyGuixSignature(text) ?? '')
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all((this.#caches ?? []).map(({ dispatcher }) => dispatcher.destroy()))
  }
}
