/**
 * HTTP requests to servers that a member or another server has named. They go over TLS to public addresses, unless an
 * operator has listed both the origin and the registry that names it. Each redirect is checked like a first request.
 */
import type { LookupAddress } from 'node:dns'
import { lookup } from 'node:dns/promises'
import { isIP, type LookupFunction } from 'node:net'
import { networkInterfaces } from 'node:os'
import { callbackify } from 'node:util'
import type { Dispatcher } from 'undici'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { openAgent } from '../../io/net/external-http.ts'
import { isPublicAddress } from './public-address.ts'

const REDIRECTS_MAX = 5
const CONNECT_MS = 10_000
/** Idle timeout for response headers and bodies. */
const SILENCE_MS = 30_000
const REDIRECT_STATUSES = [301, 302, 303, 307, 308]

export interface SsrfSafeHttpDeps {
  /** Whether an origin such as `http://registry.lan:5000` is allowed to have a private address. */
  readonly isListed: (origin: string) => boolean
  /** DNS resolver; defaults to the system's. */
  readonly resolve?: (host: string) => Promise<LookupAddress[]>
}

export interface HttpRequest {
  /** Origin of the registry being pulled from. Keeps one outside the allowlist from getting an allowed one's auth tokens. */
  readonly registry: string
  readonly method: 'GET' | 'HEAD'
  readonly headers: Readonly<Record<string, string>>
  /** Authorization header; dropped on cross-origin redirects. */
  readonly authorization: string | undefined
  /** Aborts the request, including its response body. */
  readonly signal: AbortSignal
}

export interface HttpResponse extends Pick<
  Dispatcher.ResponseData,
  'statusCode' | 'headers' | 'body'
> {
  /** The server that answered. The rest of a redirect's URL may hold a signature, and is never shown. */
  readonly origin: string
}

export class SsrfSafeHttpClient implements AsyncDisposable {
  readonly #deps: SsrfSafeHttpDeps
  /** HTTP agents: one per origin on the operator's allowlist, and one shared by all other origins. */
  readonly #agents = new Map<string | undefined, Dispatcher>()

  constructor(deps: SsrfSafeHttpDeps) {
    this.#deps = deps
  }

  /** Sends a request. Throws MESH0610 for a forbidden server, MESH0508 for bad redirects, and connection errors. */
  async request(first: URL, request: HttpRequest): Promise<HttpResponse> {
    const { method, signal } = request
    let { authorization } = request
    let url = first
    for (let redirectCount = 0; redirectCount <= REDIRECTS_MAX; redirectCount++) {
      const { origin, pathname, search } = url
      if (origin !== first.origin) authorization = undefined
      const agent = await this.#agentFor(url, request)
      const headers = { ...request.headers, authorization }
      const response = await agent.request({
        origin,
        path: pathname + search,
        method,
        headers,
        signal,
      })
      if (!REDIRECT_STATUSES.includes(response.statusCode)) return { ...response, origin }
      await response.body.dump()
      const { location } = response.headers
      const next = typeof location === 'string' ? URL.parse(location, url.href) : null
      if (next === null)
        throw new MeshError(
          'MESH0508',
          `${origin} answered ${response.statusCode} without a valid location`,
        )
      url = next
    }
    throw new MeshError('MESH0508', `${first.origin} redirected more than ${REDIRECTS_MAX} times`)
  }

  async #agentFor(url: URL, { registry, signal }: HttpRequest): Promise<Dispatcher> {
    const { origin, protocol } = url
    const isListed = this.#deps.isListed(origin)
    if (isListed && !this.#deps.isListed(registry))
      throw notListed(registry, `${registry} leads to the internal server ${origin}`)
    if (!isListed) {
      if (protocol !== 'https:' && protocol !== 'http:')
        throw new MeshError(
          'MESH0508',
          `the registry named a URL of ${protocol.slice(0, 20)}, expected https:`,
        )
      if (protocol === 'http:') throw notListed(origin, `${origin} does not use TLS`)
      // Check here too: the socket's lookup is skipped for IP literals and behind a proxy. A proxy may resolve names
      // that we cannot.
      const host = url.hostname.replace(/^\[|\]$/g, '')
      const addresses = await raceWithAbort(
        this.#resolve(host).catch(() => []),
        signal,
      )
      checkAddresses(url.host, addresses)
    }
    const key = isListed ? origin : undefined
    const agent =
      this.#agents.get(key) ??
      openAgent(origin, {
        connectMs: CONNECT_MS,
        headersTimeout: SILENCE_MS,
        bodyTimeout: SILENCE_MS,
        ...(isListed ? {} : { lookup: this.#lookUpPublic }),
      })
    this.#agents.set(key, agent)
    return agent
  }

  async #resolve(host: string): Promise<LookupAddress[]> {
    const family = isIP(host)
    if (family !== 0) return [{ address: host, family }]
    return (await this.#deps.resolve?.(host)) ?? lookup(host, { all: true })
  }

  /** Checks the addresses that the socket actually connects to, which defeats DNS rebinding. */
  readonly #lookUpPublic: LookupFunction = (host, { all }, callback) => {
    const find = callbackify(async () => checkAddresses(host, await this.#resolve(host)))
    find((error, addresses) => {
      if (error !== null) callback(error, [])
      else if (all === true) callback(null, addresses)
      else callback(null, addresses[0]?.address ?? '', addresses[0]?.family)
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#agents.values()].map((agent) => agent.destroy()))
  }
}

/** Throws MESH0610 unless all addresses are public. */
function checkAddresses(host: string, addresses: LookupAddress[]): LookupAddress[] {
  const own = Object.values(networkInterfaces()).flatMap((all = []) =>
    all.flatMap(({ cidr }) => cidr ?? []),
  )
  const inner = addresses.find(({ address }) => !isPublicAddress(address, own))
  if (inner === undefined) return addresses
  throw notListed(host, `${host} has the address ${inner.address}, which is not public`)
}

const notListed = (entry: string, why: string): MeshError =>
  new MeshError('MESH0610', `${why}, and is not in registries.internal`, {
    hints: [
      `an operator who trusts it adds "${entry}" to registries.internal at the root${entry.includes('://') ? '' : `, or "http://${entry}" if it has no TLS`}`,
    ],
  })
