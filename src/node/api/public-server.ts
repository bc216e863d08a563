/** The node's TCP server, the public port. Its routes and their access rules are in public-routes.ts. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { isIP, type Socket } from 'node:net'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { cachedReachableHosts } from '../links/own-hosts.ts'
import type { HostPort } from '../config/config-values.ts'
import type { TlsIdentity } from '../blobs/tls-identity.ts'
import { LISTENER_LIMITS, openListener, type Listener } from './tls-or-plain.ts'
import type { PublicRouteDeps } from './public-call.ts'
import type { LoadedCertificate } from './public-certificate.ts'
import { answerPublicRequest } from './public-routes.ts'

export interface PublicServerDeps extends PublicRouteDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly http2?: (socket: Socket) => void
  /** Offers the socket to the blob transfer server. Returns whether that server took it. */
  readonly bulk?: ((socket: Socket, protocol: string) => boolean) | undefined
  /** Returns the addresses at which other machines can reach this node. */
  readonly ownHosts?: () => readonly string[]
}

export interface PublicServer extends AsyncDisposable {
  /** The current address of the server; if it listens on all addresses, one that other machines can reach. */
  readonly address: HostPort
  /** All hosts at which other machines can reach the server, the best one first. */
  readonly hosts: readonly string[]
}

/** Listens on TCP. Throws MESH0103. */
export async function openPublicServer(
  deps: PublicServerDeps,
  options: {
    readonly listen: HostPort
    readonly tls: TlsIdentity
    readonly publicTls?: (() => LoadedCertificate) | undefined
  },
): Promise<PublicServer> {
  const { clock, log, http2, ownHosts = cachedReachableHosts(deps) } = deps
  const { listen, tls, publicTls } = options
  const listener = (request: IncomingMessage, response: ServerResponse): void => {
    answerPublicRequest(deps, request, response).catch((error: unknown) => {
      log.error({ err: error, url: request.url }, 'request failed')
      response.destroy()
    })
  }
  const open = (host: string): Promise<Listener> =>
    openListener(
      { clock, log, listener, http2, bulk: deps.bulk },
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

export function urlOf(scheme: 'http' | 'https', { host, port }: HostPort): string {
  return `${scheme}://${host.includes(':') ? `[${host}]` : host}:${port}`
}

/** The hosts at which the server can be reached. A server that listens at `::` is reached by IPv4 and IPv6. */
function reachable(host: string, own: readonly string[]): readonly string[] {
  if (host !== '0.0.0.0' && host !== '::') return [host]
  const hosts = own.filter((address) => host === '::' || isIP(address) === 4)
  return hosts.length > 0 ? hosts : ['127.0.0.1']
}
