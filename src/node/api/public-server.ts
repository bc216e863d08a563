/** The node's TCP server: blobs and results for authorized nodes, the web listener, and public health and metrics. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { isIP, type Socket } from 'node:net'
import { hostname } from 'node:os'
import { TLSSocket } from 'node:tls'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { memoizeLast } from '../../base/memoize-last.ts'
import { READ_ONLY_MESSAGE } from '../../store/http-routes.ts'
import { CACHE_PATH } from '../../wire/caches/caches.ts'
import { cachedReachableHosts } from '../links/own-hosts.ts'
import type { HostPort } from '../config/config-values.ts'
import { isLocalConnection, isSecureConnection, type BlobAccessGate } from '../blobs/gate.ts'
import type { TlsIdentity } from '../blobs/tls-identity.ts'
import { LISTENER_LIMITS, openListener, type Listener } from './tls-or-plain.ts'
import { pathOf, type WebListener } from './web/listener.ts'
import { isBuildLogPath } from './web/pages.ts'
import { isForwarded, isPeerSameUserOrRoot } from './local-peer.ts'
import type { LoadedCertificate } from './public-certificate.ts'
import { INSTALL_PATH } from './web/program-file.ts'
import type { DirectJobs } from '../direct/direct-jobs.ts'
import { JOB_STREAM_PATH } from '../../wire/work/job-messages.ts'

/** Pattern of the metric lines that contain a cache name. */
const NAMED_SERIES = /^\w+\{(?:.*,)?cache=".*\n/gm

export interface PublicServerDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly gate: BlobAccessGate
  readonly web: Pick<WebListener, 'isFor' | 'serve'>
  readonly cas: (request: IncomingMessage, response: ServerResponse) => Promise<boolean>
  /** Serves a named cache. `mayBeLocal` means that the request shows no sign of a proxy or web page. */
  readonly cache?: (
    request: IncomingMessage,
    response: ServerResponse,
    how: { readonly mayBeLocal: boolean },
  ) => Promise<void>
  /** Serves the Nix and Guix binary caches to clients with a token. Set only on an endpoint. */
  readonly binaryCache?:
    | ((request: IncomingMessage, response: ServerResponse) => Promise<void>)
    | undefined
  readonly http2?: (socket: Socket) => void
  /** Offers the socket to the blob transfer server. Returns whether that server took it. */
  readonly bulk?: ((socket: Socket, protocol: string) => boolean) | undefined
  readonly acceptJobs?: DirectJobs['accept']
  readonly metrics: () => Promise<string>
  readonly isMember?: (request: IncomingMessage) => boolean
  /** Whether other machines need a member's token for metrics, failing checks and the program file. */
  readonly isForMembers?: boolean | undefined
  /** Returns the failing readiness checks; empty when ready. */
  readonly failing: () => readonly string[]
  /** Returns the addresses at which other machines can reach this node. */
  readonly ownHosts?: () => readonly string[]
  /** The origin at which browsers find this server behind a reverse proxy. */
  readonly proxied?: string | undefined
  /** Whether to accept plain HTTP from a reverse proxy on another machine. */
  readonly allowsPlain?: boolean
}

export interface PublicServer extends AsyncDisposable {
  /** The current address of the server; if it listens on all addresses, one that other machines can reach. */
  readonly address: HostPort
  /** All hosts at which other machines can reach the server, the best one first. */
  readonly hosts: readonly string[]
}

/** Listens on TCP. Throws MESH0103. */
export async function openPublicServer(
  endpoint: PublicServerDeps,
  options: {
    readonly listen: HostPort
    readonly tls: TlsIdentity
    readonly publicTls?: (() => LoadedCertificate) | undefined
  },
): Promise<PublicServer> {
  const { clock, log, http2, ownHosts = cachedReachableHosts(endpoint) } = endpoint
  const { listen, tls, publicTls } = options
  const listener = (request: IncomingMessage, response: ServerResponse): void => {
    answerPublicRequest(endpoint, request, response).catch((error: unknown) => {
      log.error({ err: error, url: request.url }, 'request failed')
      response.destroy()
    })
  }
  const open = (host: string): Promise<Listener> =>
    openListener(
      { clock, log, listener, http2, bulk: endpoint.bulk },
      { host, port: listen.port, tls, publicTls, limits: LISTENER_LIMITS },
    )
  const hosts = (): readonly string[] => reachable(listen.host, ownHosts())
  try {
    const opened = await open(listen.host).catch((error: unknown) => {
      // The machine has no IPv6.
      if (listen.host === '::' && hasCode(error, 'EAFNOSUPPORT', 'EADDRNOTAVAIL'))
        return open('0.0.0.0')
      throw error
    })
    return {
      get hosts() {
        return hosts()
      },
      get address() {
        return { host: hosts()[0] ?? listen.host, port: opened.port }
      },
      [Symbol.asyncDispose]: () => opened[Symbol.asyncDispose](),
    }
  } catch (error) {
    if (!hasCode(error, 'EADDRINUSE')) throw error
    throw new MeshError(
      'MESH0103',
      `cannot listen on ${listen.host}:${listen.port}: another process does`,
      {
        hints: [
          'is another mesh-node running?  mesh status',
          'or take another port: --http HOST:PORT',
        ],
        cause: error,
      },
    )
  }
}

export async function answerPublicRequest(
  endpoint: PublicServerDeps,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const { gate, web } = endpoint
  const path = pathOf(request)
  if (path === JOB_STREAM_PATH && request.method === 'POST')
    return openJobStream(endpoint, response)
  const isOpen = request.method === 'GET' && request.headers.origin === undefined
  const isProxied = comesByProxy(request, endpoint.proxied)
  // A local proxy connects over loopback, but its clients must not get the access of local programs.
  const isPassedOn = isProxied || isForwarded(request)
  const isStranger = (): boolean =>
    endpoint.isForMembers === true &&
    !isLocalConnection(request.socket) &&
    endpoint.isMember?.(request) !== true
  if ((path === '/metrics' || path.startsWith(INSTALL_PATH)) && isStranger()) {
    plain(
      response,
      401,
      'this node serves only members: send the token of "mesh token pass", or start the node with --http :7420\n',
      { 'www-authenticate': 'Bearer' },
    )
    return
  }
  // Load balancers and Prometheus send no token, and may use any host name.
  if (isOpen && path === '/metrics') {
    const text = await endpoint.metrics()
    const hasNames = !isPassedOn || endpoint.isMember?.(request) === true
    plain(response, 200, hasNames ? text : text.replaceAll(NAMED_SERIES, ''))
    return
  }
  if (isOpen && (path === '/healthz' || path === '/livez')) {
    plain(response, 200, 'ok\n')
    return
  }
  if (isOpen && path === '/readyz') {
    const failing = endpoint.failing()
    plain(
      response,
      failing.length === 0 ? 200 : 503,
      `${JSON.stringify({ ready: failing.length === 0, failing: isStranger() ? [] : failing })}\n`,
    )
    return
  }
  if (path.startsWith(CACHE_PATH) && endpoint.cache !== undefined) {
    const { authorization, origin } = request.headers
    const mayBeLocal =
      authorization === undefined &&
      origin === undefined &&
      !isProxied &&
      !isForwarded(request) &&
      isForUs(request, { gate, isForPeople: true })
    return endpoint.cache(request, response, { mayBeLocal })
  }
  if (endpoint.binaryCache !== undefined && !gate.isOpen && isBinaryCacheRead(request))
    return endpoint.binaryCache(request, response)
  const isForPeople = web.isFor(request)
  if (
    !(isProxied || isForUs(request, { gate, isForPeople })) ||
    !isFromHere(request, { isForPeople, proxied: isProxied ? endpoint.proxied : undefined })
  ) {
    plain(response, 403, strangeName(request, endpoint.proxied))
    return
  }
  if (isForPeople) {
    // An HTTP/1.0 response ends by closing the connection, so a truncated log would look complete.
    if (isProxied && request.httpVersion === '1.0') {
      plain(
        response,
        505,
        'the reverse proxy has to speak HTTP/1.1: nginx does by proxy_http_version 1.1;\n',
      )
      return
    }
    if (isSecureConnection(request.socket) || (isProxied && endpoint.allowsPlain === true))
      await web.serve(request, response)
    else plain(response, 421, 'logins and the API take https on the same port\n')
    return
  }
  const hasProxy = endpoint.proxied !== undefined || endpoint.binaryCache !== undefined
  if (hasProxy && isPassedOn && !gate.isOpen && !isTls(request)) {
    plain(
      response,
      403,
      `${endpoint.proxied ?? 'a proxy'} does not serve the store. To let everybody read blobs: mesh-node --http-open\n`,
    )
    return
  }
  const refusal = await gate.refusal(request)
  if (refusal !== undefined) plain(response, refusal.status, `${refusal.text}\n`, refusal.headers)
  else if (servesOnlyOwnUser(endpoint, request) && !(await isPeerSameUserOrRoot(request.socket)))
    plain(response, 403, 'an endpoint serves blobs only with a token: mesh token pass\n')
  else if (await endpoint.cas(request, response)) return
  else if (request.method !== 'GET') plain(response, 405, `${READ_ONLY_MESSAGE}\n`)
  else plain(response, 404, 'not found\n')
}

async function openJobStream(
  { gate, acceptJobs }: PublicServerDeps,
  response: ServerResponse,
): Promise<void> {
  const verdict = await gate.delegationOf(response.req)
  if ('status' in verdict) plain(response, verdict.status, `${verdict.text}\n`, verdict.headers)
  else if (acceptJobs?.(verdict, response) !== true)
    plain(response, 503, 'this node takes no job stream now; send the jobs through your node\n')
}

/** Returns whether an endpoint must refuse other local users. The node's user and root can read the store anyway. */
const servesOnlyOwnUser = (
  { binaryCache, gate }: PublicServerDeps,
  request: IncomingMessage,
): boolean => binaryCache !== undefined && !gate.isOpen && !isTls(request)

const isBinaryCacheRead = (request: IncomingMessage): boolean =>
  request.method !== 'PUT' &&
  /^\/(?:nix|guix)\//.test(pathOf(request)) &&
  !isBuildLogPath(pathOf(request))

/** Checks the Host header to prevent DNS rebinding. TLS connections and public blob reads may use any name. */
function isForUs(
  { headers, socket }: IncomingMessage,
  { gate, isForPeople }: { readonly gate: BlobAccessGate; readonly isForPeople: boolean },
): boolean {
  if ((gate.isOpen && !isForPeople) || isTls({ socket })) return true
  return isAddressOrLocalhost(headers.host) || nameIn(headers.host) === hostname().toLowerCase()
}

const isAddressOrLocalhost = memoizeLast((host: string | undefined): boolean => {
  const name = nameIn(host)
  return isIP(name) !== 0 || name === 'localhost'
})

/** Returns a Host header's name in lower case, without port or IPv6 brackets. */
const nameIn = (host = ''): string =>
  host
    .replace(/:\d+$/, '')
    .replace(/^\[|\]$/g, '')
    .toLowerCase()

const isTls = ({ socket }: Pick<IncomingMessage, 'socket'>): boolean => socket instanceof TLSSocket

/** Returns whether the request is addressed to the reverse proxy's host name. */
function comesByProxy({ headers }: IncomingMessage, proxied: string | undefined): boolean {
  return proxied !== undefined && nameIn(headers.host) === nameIn(new URL(proxied).host)
}

/** Checks the Origin header: only this node's own pages are allowed, and only on user-facing routes. */
function isFromHere(
  { headers, socket }: IncomingMessage,
  { isForPeople, proxied }: { readonly isForPeople: boolean; readonly proxied: string | undefined },
): boolean {
  if (headers.origin === undefined) return true
  const scheme = isTls({ socket }) ? 'https' : 'http'
  return (
    isForPeople && [`${scheme}://${headers.host}`, proxied].some((own) => own === headers.origin)
  )
}

/** Returns the error text for an unknown host or origin, which usually means a newly added reverse proxy. */
function strangeName({ headers }: IncomingMessage, proxied: string | undefined): string {
  const { host = '', origin } = headers
  const asked =
    origin === undefined ? `the host ${host}` : `the host ${host} for pages of ${origin}`
  const advice =
    proxied === undefined
      ? 'start the node with --http-url and the URL that browsers open, such as --http-url https://mesh.example'
      : `browsers have to open ${proxied} (--http-url), and the proxy has to send the header Host: ${new URL(proxied).hostname}`
  return `this host name or origin is not served here: ${asked}. Behind a reverse proxy, ${advice}\n`
}

function plain(
  response: ServerResponse,
  status: number,
  text: string,
  headers: Readonly<Record<string, string>> = {},
): void {
  response.writeHead(status, {
    'content-type': 'text/plain; charset=utf-8',
    'cache-control': 'no-store',
    ...headers,
  })
  response.end(text)
}

export function urlOf(scheme: 'http' | 'https', { host, port }: HostPort): string {
  return `${scheme}://${host.includes(':') ? `[${host}]` : host}:${port}`
}

/** The hosts at which the server can be reached. A server that listens at `::` is reached by IPv4 and IPv6. */
function reachable(host: string, own: readonly string[]): readonly string[] {
  if (host !== '0.0.0.0' && host !== '::') return [host]
  const hosts = own.filter((address) => host === '::' || isIP(address) === 4)
  return hosts.length > 0 ? hosts : ['127.0.0.1']
}
