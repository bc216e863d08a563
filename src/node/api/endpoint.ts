/**
 * Serves third-party clients: named caches over HTTP on every node and, on an endpoint, remote clients with tokens. An
 * endpoint never treats a TCP client as a local user, since a reverse proxy looks the same.
 */
import type { IncomingHttpHeaders, IncomingMessage, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { addressPrefixOf } from '../../base/address-prefix.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'
import { HttpCache } from '../../gateway/cache/http-cache.ts'
import type { NamedCacheHandle } from '../../gateway/cache/open-cache.ts'
import { archiveDigestOf } from '../../gateway/nix/uploads.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { OIDC_TOKEN_CHARS_MAX } from '../../wire/caches/cache-catalog.ts'
import type { Credential } from '../../wire/caches/cache-messages.ts'
import { NIX_CACHE_NAME, CACHE_TOKEN_PREFIX, CacheName } from '../../wire/caches/caches.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { isSecureConnection } from '../blobs/gate.ts'
import type { LazyCaches } from '../caches/lazy-caches.ts'
import type { EndpointConfig } from '../config/endpoint-settings.ts'
import { problemDocumentOf } from '../process/problem.ts'
import { isLocalConnection, isOwnUser } from '../trust/local-peer.ts'
import { bearerTokenIn, type WebAuthenticator } from './web/web-authenticator.ts'
import { pathOf } from './web/listener.ts'
import { ExecutionResultCache } from '../../gateway/cache/executed-results.ts'
import { trackWorkerHostDigests } from './worker-hosts.ts'

/** Rate limit per user and node. Over the limit, reads miss and writes are refused. */
const REQUESTS = { perSecond: 50_000, burst: 200_000 }
/** Rate limit for invalid tokens per address, since each may cost a query to the root. */
const FAILURES = { perSecond: 10, burst: 200 }
/** Minimum interval between catalog refreshes for unknown Bazel instance names, most of which are not caches. */
const INSTANCE_MS = 5_000

/** The listener that received a request. `mayBeLocal` means that it shows no sign of a proxy or web page. */
export type RequestTransport = 'own' | 'shared' | { readonly mayBeLocal: boolean }

interface EndpointDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: FsBlobStore
  readonly caches: LazyCaches
  readonly askStamp: () => Promise<unknown>
  readonly web: Pick<WebAuthenticator, 'callerOf' | 'admit'>
  /** Serves reads of the blob store and the binary caches. */
  readonly cas: (request: IncomingMessage, response: ServerResponse) => Promise<boolean>
}

export class Endpoint {
  readonly executed: ExecutionResultCache
  readonly #deps: EndpointDeps
  readonly #config: EndpointConfig | undefined
  readonly #http: HttpCache
  readonly #requests = new TokenBuckets(REQUESTS)
  readonly #failures = new TokenBuckets(FAILURES)

  constructor(deps: EndpointDeps, config: EndpointConfig | undefined) {
    this.#deps = deps
    this.#config = config
    this.executed = new ExecutionResultCache({
      ...deps,
      resultsOf: (keys) => deps.caches.index.actions.resultsOf(keys),
      hosts: trackWorkerHostDigests(deps.clock, deps.askStamp),
    })
    this.#http = new HttpCache(deps, this.executed)
  }

  get isEnabled(): boolean {
    return this.#config !== undefined
  }

  /** Handles a request for `/cache/`. Never rejects. */
  serveCache(
    request: IncomingMessage,
    response: ServerResponse,
    arrival: RequestTransport,
  ): Promise<void> {
    return this.#http.serve(request, response, async (name) => {
      const credential = await this.#credentialOf(request, arrival)
      return this.open(name, credential, request.socket)
    })
  }

  async #credentialOf(
    { headers, socket }: IncomingMessage,
    arrival: RequestTransport,
  ): Promise<Credential> {
    if (typeof arrival === 'object') this.checkReach(socket)
    const shown = this.credentialIn(headers)
    if (shown !== undefined) return shown
    if (typeof arrival === 'string') return { kind: 'socket', isShared: arrival === 'shared' }
    if (arrival.mayBeLocal && this.#config === undefined && (await isOwnUser(socket)))
      return { kind: 'socket', isShared: false }
    throw new MeshError('MESH0607', 'a cache needs a token, as bearer token or as password', {
      hints: ['make one: mesh token pass --cache NAME'],
    })
  }

  /** Throws MESH0603 for a connection from another machine that this node does not serve. */
  checkReach(socket: Socket): void {
    const config = this.#config
    if (
      config === undefined
        ? isLocalConnection(socket)
        : config.allowsPlain || isSecureConnection(socket)
    )
      return
    throw config === undefined
      ? new MeshError(
          'MESH0603',
          'this node is no endpoint, and serves only programs of its own machine',
          {
            hints: [
              'use the node of your own machine, or start this one with --tls-cert FILE --tls-key FILE',
            ],
          },
        )
      : new MeshError('MESH0603', 'this endpoint takes only TLS from other machines', {
          hints: [
            'use https:// or grpcs://; ccache needs the node of its own machine, or --endpoint-plain here',
          ],
        })
  }

  /** Parses the Authorization header, if any; cookies are ignored. Throws MESH0607 for an unrecognized token. */
  credentialIn({ authorization }: IncomingHttpHeaders): Credential | undefined {
    if (authorization === undefined) return undefined
    const text = bearerTokenIn(authorization) ?? ''
    const isToken = text.startsWith(CACHE_TOKEN_PREFIX) || text.includes('.')
    if (isToken && text.length <= OIDC_TOKEN_CHARS_MAX) return { kind: 'token', text }
    const caller = this.#deps.web.callerOf(authorization)
    if (caller?.proof !== undefined) return { kind: 'pass', proof: caller.proof }
    if (caller !== undefined) return { kind: 'socket', isShared: false }
    throw new MeshError('MESH0607', 'the header authorization has no token of this mesh', {
      hints: ['make one: mesh token pass --cache NAME'],
    })
  }

  /** Opens a named cache for the credential. Throws MESH0605 when rate limited, and the errors of `Caches.open`. */
  async open(name: string, credential: Credential, socket: Socket): Promise<NamedCacheHandle> {
    const caches = await this.#deps.caches.get()
    const cache = await this.#guarded(credential, socket, () => caches.open(name, credential))
    if (this.#requests.take(cache.user, this.#deps.clock.nowMs()) === 0) return cache
    throw new MeshError(
      'MESH0605',
      `${cache.user} sends over ${REQUESTS.perSecond} requests a second`,
    )
  }

  /** Opens the cache whose name is the Bazel instance name, if there is one. */
  async openInstance(
    instance: string,
    credential: Credential,
    socket: Socket,
  ): Promise<NamedCacheHandle | undefined> {
    const { catalog } = this.#deps.caches
    if (instance === '' || !CacheName.safeParse(instance).success) return undefined
    if (catalog.current?.byName.has(instance) !== true) await catalog.refresh(INSTANCE_MS)
    return catalog.current?.byName.has(instance) === true
      ? this.open(instance, credential, socket)
      : undefined
  }

  /**
   * Replaces an OIDC token that may submit with a member's bearer token in the headers. Returns undefined for a
   * cache-only token. Throws like `open`.
   */
  async asMember(
    headers: IncomingHttpHeaders,
    socket: Socket,
  ): Promise<IncomingHttpHeaders | undefined> {
    const credential = this.credentialIn(headers)
    if (credential?.kind !== 'token') return headers
    const { access } = await this.#deps.caches.get()
    const { pass } = await this.#guarded(credential, socket, () => access.identify(credential))
    return pass === undefined ? undefined : { ...headers, authorization: `Bearer ${pass}` }
  }

  /** Runs a credential check. After too many invalid tokens, an address may only use already known tokens. */
  async #guarded<T>(credential: Credential, socket: Socket, check: () => Promise<T>): Promise<T> {
    const { clock, caches } = this.#deps
    const network = addressPrefixOf(socket.remoteAddress ?? '')
    if (
      this.#failures.waitMs(network, clock.nowMs()) > 0 &&
      !(await caches.get()).access.knows(credential)
    )
      throw new MeshError(
        'MESH0605',
        `${socket.remoteAddress} has shown too many tokens that are not valid`,
      )
    try {
      return await check()
    } catch (error) {
      if (hasCode(error, 'MESH0607')) this.#failures.take(network, clock.nowMs())
      throw error
    }
  }

  /** Serves a binary cache read to a member, or to a token with submit or read permission. */
  async serveBinaryCache(request: IncomingMessage, response: ServerResponse): Promise<void> {
    try {
      await this.#admitToBinaryCache(request)
    } catch (error) {
      const problem = problemDocumentOf(error)
      const challenge = problem.status === 401 ? { 'www-authenticate': 'Basic realm="mesh"' } : {}
      response.writeHead(problem.status, {
        'content-type': 'application/problem+json',
        ...challenge,
      })
      return void response.end(JSON.stringify(problem))
    }
    await this.#deps.cas(request, response)
  }

  async #admitToBinaryCache(request: IncomingMessage): Promise<void> {
    const { web, caches } = this.#deps
    const { headers, socket } = request
    this.checkReach(socket)
    const ofMember = await this.asMember(headers, socket)
    if (ofMember?.authorization !== undefined) return void web.admit({ headers: ofMember })
    const credential = this.credentialIn(headers)
    const identity = credential && (await (await caches.get()).access.identify(credential))
    if (
      identity?.mayRead(NIX_CACHE_NAME) !== true ||
      caches.catalog.current?.byName.has(NIX_CACHE_NAME)
    )
      throw new MeshError('MESH0607', 'the binary cache needs a token as the password in netrc', {
        hints: [`make one that only reads: mesh token pass --cache ${NIX_CACHE_NAME}`],
      })
    // Refuse URLs that name an archive by digest: they would let this token read any blob, and no narinfo uses them.
    if (archiveDigestOf(pathOf(request).replace(/^\/\w+\//, '')) !== undefined)
      throw new MeshError('MESH0601', 'this token reads only the archives that a narinfo names')
  }

  /** Fetches blobs from other cache nodes if the caches are already open. Returns whether any were fetched. */
  async gather(refs: readonly BlobRef[]): Promise<boolean> {
    const caches = await this.#deps.caches.ifOpen()
    return caches !== undefined && (await caches.peers.gather(refs).catch(() => 0)) > 0
  }
}
