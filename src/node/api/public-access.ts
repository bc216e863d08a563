/**
 * The access rules of the public port. A rule is the whole check for the routes that name it in public-routes.ts. It
 * returns a refusal, or else what the handler needs to know about the caller.
 */
import type { IncomingMessage } from 'node:http'
import { isIP } from 'node:net'
import { hostname } from 'node:os'
import { TLSSocket } from 'node:tls'
import { memoizeLast } from '../../base/memoize-last.ts'
import type { Delegation } from '../../wire/trust/delegation.ts'
import { isSecureConnection } from '../blobs/gate.ts'
import { isForwarded, isLocalConnection, isOwnUser } from '../trust/local-peer.ts'
import type { PublicCall } from './public-call.ts'

export interface Refusal {
  readonly status: number
  readonly text: string
  readonly headers?: Readonly<Record<string, string>>
}

export type AccessRule<Caller> = (call: PublicCall) => Refusal | Caller | Promise<Refusal | Caller>

const HOW_TO_OPEN = 'To let everybody read blobs: mesh-node --http-open'

export const isRefusal = (verdict: unknown): verdict is Refusal =>
  typeof verdict === 'object' && verdict !== null && 'status' in verdict

/** Admits everybody under any host name, since load balancers send no token. */
export const anyone: AccessRule<undefined> = () => undefined

/** Admits everybody, because the handler demands a token of its own. */
export const handlerChecksToken: AccessRule<undefined> = () => undefined

/** Like `handlerChecksToken`, and tells the handler whether it may take the caller for a local program instead. */
export const handlerChecksTokenOrLocalUser: AccessRule<{ readonly mayBeLocal: boolean }> = (
  call,
) => {
  const { authorization, origin } = call.request.headers
  const isBare = authorization === undefined && origin === undefined
  return { mayBeLocal: isBare && !isPassedOn(call) && hasOwnHostName(call.request) }
}

/** Admits the client of a node, over TLS and with a delegation for this node. */
export const delegatedClients: AccessRule<Delegation> = ({ deps, request }) =>
  deps.gate.delegationOf(request)

/** Admits everybody, unless the port is for members: then other machines need a member's token. */
export function noStrangers(call: PublicCall): Refusal | undefined {
  if (!isStranger(call)) return undefined
  return {
    status: 401,
    text: 'this node serves only members: send the token of "mesh token pass", or start the node with --http :7420',
    headers: { 'www-authenticate': 'Bearer' },
  }
}

/**
 * Admits browsers and clients that use a known host name, come from no foreign page, and cannot be overheard. The web
 * listener then authenticates them, and checks the permission of each API route.
 */
export function webClients(call: PublicCall): Refusal | undefined {
  const { deps, request } = call
  const { origin, host } = request.headers
  const isProxied = comesByProxy(call)
  const isOwnPage =
    origin === `${isTls(request) ? 'https' : 'http'}://${host}` ||
    (isProxied && origin === deps.proxied)
  if (!(isProxied || hasOwnHostName(request)) || !(origin === undefined || isOwnPage))
    return unknownHostOrOrigin(call)
  // An HTTP/1.0 response ends by closing the connection, so a truncated log would look complete.
  if (isProxied && request.httpVersion === '1.0')
    return {
      status: 505,
      text: 'the reverse proxy has to speak HTTP/1.1: nginx does by proxy_http_version 1.1;',
    }
  if (isSecureConnection(request.socket) || (isProxied && deps.allowsPlain === true))
    return undefined
  return { status: 421, text: 'logins and the API take https on the same port' }
}

export const webClientsButNoStrangers: AccessRule<undefined> = (call) =>
  noStrangers(call) ?? webClients(call)

/** Admits no web page. Unless blobs are open to all, it admits only nodes, their clients and this node's own user. */
export const blobReaders: AccessRule<undefined> = async (call) => {
  const { deps, request } = call
  const refusal = await binaryCacheReaders(call)
  if (refusal !== undefined || deps.gate.isOpen || isTls(request)) return refusal
  if (!isPassedOn(call) && (await isOwnUser(request.socket))) return undefined
  return {
    status: 403,
    text: `without a token, only the node's own user reads blobs and results, and not through a proxy or from a sandbox. Send the token of "mesh token pass". ${HOW_TO_OPEN}`,
  }
}

/** Like `blobReaders`, but admits all local programs, as a Nix store does. */
export const binaryCacheReaders: AccessRule<undefined> = (call) => {
  const { deps, request } = call
  if (request.headers.origin !== undefined) return unknownHostOrOrigin(call)
  if (deps.gate.isOpen || isTls(request)) return deps.gate.refusal(request)
  if (!hasOwnHostName(request) && !comesByProxy(call)) return unknownHostOrOrigin(call)
  if (deps.proxied !== undefined && isPassedOn(call))
    return { status: 403, text: `${deps.proxied} does not serve the store. ${HOW_TO_OPEN}` }
  return deps.gate.refusal(request)
}

export const isStranger = ({ deps, request }: PublicCall): boolean =>
  deps.isForMembers === true &&
  !isLocalConnection(request.socket) &&
  deps.isMember?.(request) !== true

/** A local proxy connects over loopback, but its clients must not get the access of local programs. */
export const isPassedOn = (call: PublicCall): boolean =>
  comesByProxy(call) || isForwarded(call.request)

/** Returns whether the request is addressed to the reverse proxy's host name. */
const comesByProxy = ({ deps: { proxied }, request }: PublicCall): boolean =>
  proxied !== undefined && nameIn(request.headers.host) === nameInUrl(proxied)

/** Checks the Host header to prevent DNS rebinding. TLS connections may use any name. */
function hasOwnHostName(request: IncomingMessage): boolean {
  const { host } = request.headers
  return isTls(request) || isAddressOrLocalhost(host) || nameIn(host) === hostname().toLowerCase()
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

const nameInUrl = memoizeLast((url: string): string => nameIn(new URL(url).host))

const isTls = ({ socket }: IncomingMessage): boolean => socket instanceof TLSSocket

/** The usual cause of this refusal is a newly added reverse proxy. */
function unknownHostOrOrigin({ deps: { proxied }, request }: PublicCall): Refusal {
  const { host = '', origin } = request.headers
  const asked =
    origin === undefined ? `the host ${host}` : `the host ${host} for pages of ${origin}`
  const advice =
    proxied === undefined
      ? 'start the node with --http-url and the URL that browsers open, such as --http-url https://mesh.example'
      : `browsers have to open ${proxied} (--http-url), and the proxy has to send the header Host: ${new URL(proxied).hostname}`
  return {
    status: 403,
    text: `this host name or origin is not served here: ${asked}. Behind a reverse proxy, ${advice}`,
  }
}
