/**
 * Makes the requests of one pull to a repository, with logins and retries. The caller checks the bytes.
 *
 * Errors repeat only a server's status and error code, since its text may hold the credentials.
 * Source: https://github.com/opencontainers/distribution-spec/blob/main/spec.md
 */
import * as z from 'zod'
import { backoffMs } from '../../base/backoff.ts'
import { sleep, type Clock } from '../../base/clock.ts'
import { connectErrorText } from '../../base/connect-error-text.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { formatDuration } from '../../base/units.ts'
import { OciDigest } from '../../files/oci/content.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { parseAuthChallenge } from './challenge.ts'
import type { SsrfSafeHttpClient, HttpRequest, HttpResponse } from './ssrf-safe-http-client.ts'

/** Maximum number of tries for a transient failure or an interrupted download. */
const REQUEST_TRIES_MAX = 4
const BACKOFF = { firstMs: 250, maxMs: 4_000 }
/** Maximum Retry-After; a longer one fails the pull. */
const RETRY_AFTER_MS_MAX = 60_000
/** Maximum body size of a token or error response. */
const REPLY_BYTES_MAX = 64 * 1024
const TRANSIENT_STATUSES = [408, 429, 500, 502, 503, 504]
const TRANSIENT_CODES = [
  'ECONNREFUSED',
  'ECONNRESET',
  'EPIPE',
  'ETIMEDOUT',
  'EAI_AGAIN',
  'UND_ERR_SOCKET',
  'UND_ERR_CONNECT_TIMEOUT',
  'UND_ERR_HEADERS_TIMEOUT',
  // A proxy has dropped the tunnel.
  'UND_ERR_PRX_CONN',
  // A stream or a session of HTTP/2 was reset.
  'UND_ERR_INFO',
  'ERR_HTTP2_STREAM_ERROR',
  'ERR_HTTP2_STREAM_CANCEL',
  'ERR_HTTP2_SESSION_ERROR',
]

/** Whether a retry may help. For a proxy's refusal of a tunnel, undici gives the status only in the message. */
function isTransientError(error: unknown): boolean {
  const status = /^Proxy response \((\d+)\)/.exec(messageOf(error))?.[1]
  return hasCode(error, ...TRANSIENT_CODES) || TRANSIENT_STATUSES.includes(Number(status))
}

/** Accept header for manifests. Without it, registries hide OCI manifests and convert Docker's, changing digests. */
const ACCEPT_MANIFESTS = {
  accept: [
    'application/vnd.oci.image.index.v1+json',
    'application/vnd.oci.image.manifest.v1+json',
    'application/vnd.docker.distribution.manifest.list.v2+json',
    'application/vnd.docker.distribution.manifest.v2+json',
  ].join(', '),
}

const SCHEMA_1 = 'application/vnd.docker.distribution.manifest.v1+'

const Token = z
  .string()
  .regex(/^[!-~]+$/)
  .optional()
  .catch(undefined)
const TokenReply = z.object({ token: Token, access_token: Token })
const ErrorReply = z.object({
  errors: z.array(z.object({ code: z.string().regex(/^[A-Z_]{1,32}$/) })),
})

export interface RepositoryDeps {
  readonly clock: Clock
  readonly random: Random
  readonly http: Pick<SsrfSafeHttpClient, 'request'>
}

export interface RepositoryLocation {
  /** The registry's origin, e.g. `https://ghcr.io`. */
  readonly origin: string
  /** The repository's name, e.g. `library/debian`. */
  readonly name: string
  /** `USER:PASSWORD`, which is sent only when the registry asks, to the registry or to its token service. */
  readonly login: Uint8Array | undefined
}

type Asked = Pick<HttpRequest, 'method' | 'headers'>

/** A client for one OCI repository. Its methods throw MESH0508, MESH0608, MESH0609 and MESH0610. */
export class Repository {
  readonly #deps: RepositoryDeps
  readonly #place: RepositoryLocation
  readonly #signal: AbortSignal
  #authorization: string | undefined

  /** `signal` aborts all requests and their unread response bodies. */
  constructor(deps: RepositoryDeps, place: RepositoryLocation, signal: AbortSignal) {
    this.#deps = deps
    this.#place = place
    this.#signal = signal
  }

  /** Returns the digest that the registry reports for a tag, if any. Registries do not count this as a pull. */
  async digestOf(tag: string): Promise<string | undefined> {
    const response = await this.#ask(`manifests/${tag}`, {
      method: 'HEAD',
      headers: ACCEPT_MANIFESTS,
    })
    if (TRANSIENT_STATUSES.includes(response.statusCode))
      throw await this.#failure(response, `the manifest ${tag}`)
    await response.body.dump()
    return response.statusCode === 200 ? digestIn(response) : undefined
  }

  /** Downloads a manifest by tag or digest. */
  async manifest(version: string): Promise<AsyncIterable<Uint8Array>> {
    const response = await this.#ask(`manifests/${version}`, {
      method: 'GET',
      headers: ACCEPT_MANIFESTS,
    })
    if (response.statusCode !== 200) throw await this.#failure(response, `the manifest ${version}`)
    if (String(response.headers['content-type']).startsWith(SCHEMA_1))
      throw new MeshError('MESH0608', `the manifest ${version} has Docker's obsolete schema 1`, {
        hints: ['push the image again with a current tool, such as skopeo copy --format oci'],
      })
    return this.#bytesOf(response)
  }

  /** Downloads a blob, resuming after interruptions. */
  async *blob(digest: string): AsyncGenerator<Uint8Array> {
    let givenBytes = 0
    for (let tryCount = 1; ; tryCount++) {
      const headers = givenBytes === 0 ? {} : { range: `bytes=${givenBytes}-` }
      const response = await this.#ask(`blobs/${digest}`, { method: 'GET', headers })
      if (![200, 206].includes(response.statusCode))
        throw await this.#failure(response, `the blob ${digest}`)
      // A server may ignore the range.
      let at = response.statusCode === 206 ? givenBytes : 0
      try {
        for await (const piece of this.#bytesOf(response)) {
          const fresh = piece.subarray(Math.max(0, givenBytes - at))
          at += piece.byteLength
          givenBytes += fresh.byteLength
          if (fresh.byteLength > 0) yield fresh
        }
        return
      } catch (error) {
        if (tryCount === REQUEST_TRIES_MAX) throw error
        await this.#pause(tryCount)
      }
    }
  }

  async *#bytesOf({ body, origin }: HttpResponse): AsyncGenerator<Uint8Array> {
    try {
      yield* body
    } catch (error) {
      throw this.#unreached(error, `the download from ${origin} broke off`, origin)
    }
  }

  /** Sends a request, authenticating and retrying at most once after a 401. */
  async #ask(path: string, asked: Asked): Promise<HttpResponse> {
    const { origin, name } = this.#place
    const url = new URL(`/v2/${name}/${path}`, origin)
    const response = await this.#persist(url, asked, this.#authorization)
    // Never send the registry's credentials in response to a redirect target's challenge.
    if (response.statusCode !== 401 || response.origin !== origin) return response
    const challenge = parseAuthChallenge(String(response.headers['www-authenticate'] ?? ''), name)
    if (challenge === undefined || (challenge.scheme === 'basic' && this.#basic === undefined))
      return response
    await response.body.dump()
    this.#authorization =
      challenge.scheme === 'basic' ? this.#basic : await this.#bearer(challenge.url)
    return this.#persist(url, asked, this.#authorization)
  }

  get #basic(): string | undefined {
    const { login } = this.#place
    return login && `Basic ${Buffer.from(login).toString('base64')}`
  }

  async #bearer(url: URL): Promise<string> {
    const response = await this.#persist(url, { method: 'GET', headers: {} }, this.#basic)
    if (response.statusCode !== 200) throw await this.#failure(response, 'a token')
    const reply = TokenReply.safeParse(await this.#replyOf(response)).data
    const token = reply?.token ?? reply?.access_token
    if (token === undefined)
      throw new MeshError(
        'MESH0508',
        `the token service ${response.origin} answered without a token`,
      )
    return `Bearer ${token}`
  }

  /** Tries again after a transient failure. The last response is returned whatever its status is. */
  async #persist(url: URL, asked: Asked, authorization: string | undefined): Promise<HttpResponse> {
    const headers = { 'user-agent': 'mesh', ...asked.headers }
    const request = {
      ...asked,
      registry: this.#place.origin,
      headers,
      authorization,
      signal: this.#signal,
    }
    for (let tryCount = 1; ; tryCount++) {
      const isLast = tryCount === REQUEST_TRIES_MAX
      let askedMs = 0
      try {
        const response = await this.#deps.http.request(url, request)
        askedMs = this.#retryAfterMs(response)
        const isTransient =
          TRANSIENT_STATUSES.includes(response.statusCode) && askedMs <= RETRY_AFTER_MS_MAX
        if (isLast || !isTransient) return response
        await response.body.dump()
      } catch (error) {
        if (isLast || !isTransientError(error))
          throw this.#unreached(error, `${url.origin} cannot be reached`, url.origin)
      }
      await this.#pause(tryCount, askedMs)
    }
  }

  #pause(tryCount: number, leastMs = 0): Promise<void> {
    const { clock, random } = this.#deps
    return sleep(clock, Math.max(leastMs, backoffMs(random, tryCount, BACKOFF)), this.#signal)
  }

  /** Parses Retry-After, in seconds or as a date; 0 if absent. */
  #retryAfterMs({ headers }: HttpResponse): number {
    const text = String(headers['retry-after'] ?? '')
    const ms = /^\d{1,9}$/.test(text)
      ? Number(text) * 1000
      : Date.parse(text) - this.#deps.clock.wallMs()
    return ms > 0 ? ms : 0
  }

  #unreached(error: unknown, what: string, origin: string): unknown {
    if (this.#signal.aborted) return this.#signal.reason
    if (error instanceof MeshError) return error
    if (hasCode(error, 'ERR_SSL_WRONG_VERSION_NUMBER', 'ERR_SSL_PACKET_LENGTH_TOO_LONG'))
      return new MeshError('MESH0508', `${what}: it does not answer with TLS`, {
        hints: [
          `for a registry without TLS, write "${origin.replace('https:', 'http:')}" in registries.internal at the root`,
        ],
      })
    // Omit `cause`: HTTP parser errors contain the raw response bytes.
    return new MeshError('MESH0508', `${what}: ${connectErrorText(error, origin)}`, {
      hints: [
        "the root pulls images: check the registry's address, and the root's network and https_proxy",
      ],
    })
  }

  async #failure(response: HttpResponse, what: string): Promise<MeshError> {
    const { statusCode, origin } = response
    const code = ErrorReply.safeParse(await this.#replyOf(response)).data?.errors[0]?.code
    const status = code === undefined ? statusCode : `${statusCode} ${code}`
    const message = `${origin} answered ${status} when asked for ${what} of ${this.#place.name}`
    if (statusCode === 401 || statusCode === 403) return new MeshError('MESH0609', message)
    if (statusCode === 404)
      return new MeshError('MESH0608', message, {
        hints: ['check the name and the tag of the image'],
      })
    const waitMs = this.#retryAfterMs(response)
    return new MeshError('MESH0508', message, {
      hints: [
        waitMs === 0
          ? 'try again later'
          : `the registry asks to try again in ${formatDuration(waitMs)}`,
        ...(statusCode === 429 && this.#place.login === undefined
          ? ['registries allow more pulls with a login: see registries.secrets']
          : []),
      ],
    })
  }

  /** Parses a JSON body; undefined if it is invalid or too large. */
  async #replyOf({ body }: HttpResponse): Promise<unknown> {
    try {
      return JSON.parse(Buffer.from(await collectBytes(body, REPLY_BYTES_MAX)).toString())
    } catch {
      this.#signal.throwIfAborted()
      return undefined
    }
  }
}

const digestIn = ({ headers }: HttpResponse): string | undefined =>
  OciDigest.safeParse(headers['docker-content-digest']).data
