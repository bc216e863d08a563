/**
 * The TCP endpoints for users and their programs: the client handshake, the browser login, the dashboard and the API.
 * Calls are rate-limited per address.
 */
import { createReadStream } from 'node:fs'
import type { IncomingMessage, RequestListener, ServerResponse } from 'node:http'
import { pipeline } from 'node:stream/promises'
import { TLSSocket } from 'node:tls'
import type { Logger } from 'pino'
import type { Clock } from '../../../base/clock.ts'
import { hasCode, MeshError } from '../../../base/errors.ts'
import { addressPrefixOf } from '../../../base/address-prefix.ts'
import { lazyResource } from '../../../base/lazy-resource.ts'
import { TokenBuckets, type TokenBucketOptions } from '../../../base/token-bucket.ts'
import { collectBytes } from '../../../io/async/collect-bytes.ts'
import { LOGIN_BODY_BYTES_MAX, LOGIN_CALLBACK_PATH } from '../../../wire/api/logins.ts'
import { decodeObject, encodeObject } from '../../../wire/codec/cbor.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import { isDashboardPath } from '../../../views/dashboard-paths.ts'
import type { Signer } from '../../../wire/core/signature.ts'
import { Handshake, HandshakeResponse } from '../../../wire/trust/handshake.ts'
import {
  signHandshakeResponse,
  HANDSHAKE_PATH,
  verifyHandshake,
  WEB_HANDSHAKE_BYTES_MAX,
} from '../../../wire/trust/web-handshake.ts'
import type { PeerAuthorizer } from '../../trust/peer-authorizer.ts'
import { problemDocumentOf } from '../../process/problem.ts'
import type { WebAuthenticator } from './web-authenticator.ts'
import { loadAssets, type Asset, type Assets } from './assets.ts'
import { isBuildLogPath, dashboardPage, ICON, LOG_PATH_PREFIX, loginPage } from './pages.ts'
import { INSTALL_PATH, scriptOfError, type MeshExecutables } from './mesh-executables.ts'
import { LOGIN_SCRIPT } from './login-script.ts'
import type { RootLogins } from './root-logins.ts'
import type { BrowserSessions } from './sessions.ts'
import { isForwarded, isOwnUser } from '../../trust/local-peer.ts'

/** Request rate limit per address, which a whole office may share. */
const QUESTIONS: TokenBucketOptions = { perSecond: 200, burst: 2_000 }
/** Rate limit for handshakes and logins, which cost signatures and may be brute-force attempts. */
const GREETINGS: TokenBucketOptions = { perSecond: 10, burst: 200 }
const CODE_BYTES_MAX = 256
const BODY_MS = 10_000
const DOWNLOADS_MAX = 16
/** Path of the Nix binary cache. Reads and uploads are told apart by HTTP method, since both carry a password. */
const BINARY_CACHE = '/nix/'
const HEADERS = {
  'content-security-policy':
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
  'x-content-type-options': 'nosniff',
  // With `no-referrer`, browsers hide a form's origin, and this server could not recognize its own pages.
  'referrer-policy': 'same-origin',
  'cross-origin-resource-policy': 'same-origin',
  'cross-origin-opener-policy': 'same-origin',
} as const

export interface WebListenerDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly access: WebAuthenticator
  readonly sessions: BrowserSessions
  readonly logins: RootLogins
  readonly peerAuthorizer: Pick<PeerAuthorizer, 'answer'>
  readonly signer: Signer
  /** SHA-256 of this server's TLS certificate. */
  readonly server: Digest
  readonly programs: Pick<MeshExecutables, 'find'>
  /** Whether local programs also need a token, since an endpoint cannot distinguish them from a reverse proxy. */
  readonly isEndpoint?: boolean
}

export class WebListener {
  /** The API handlers. Set after the port is open, since the API needs its number. */
  api: Readonly<Record<'own' | 'tcp', RequestListener>> | undefined
  readonly #deps: WebListenerDeps
  readonly #questions = new TokenBuckets(QUESTIONS)
  readonly #greetings = new TokenBuckets(GREETINGS)
  readonly #loadAssets = lazyResource(loadAssets).get
  #downloadCount = 0

  constructor(deps: WebListenerDeps) {
    this.#deps = deps
  }

  /** Returns whether this listener handles the request, as opposed to a node's blob read or a binary cache read. */
  isFor(request: IncomingMessage): boolean {
    const path = pathOf(request)
    if (isBuildLogPath(path)) return true
    if (path.startsWith(BINARY_CACHE)) return request.method === 'PUT'
    return (
      isPage(path) ||
      ['/api/', LOG_PATH_PREFIX, INSTALL_PATH].some((prefix) => path.startsWith(prefix)) ||
      this.#deps.access.isUser(request)
    )
  }

  async serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    for (const [name, value] of Object.entries(HEADERS)) response.setHeader(name, value)
    const path = pathOf(request)
    const isGreeting =
      path.startsWith('/login/') ||
      (request.method === 'POST' && (path === HANDSHAKE_PATH || path === '/login'))
    try {
      this.#limit(isGreeting ? this.#greetings : this.#questions, request, response)
      await this.#deps.sessions.ready(request.headers.cookie)
      if (!PATHS.has(path)) await this.#deps.logins.guard(request.headers.cookie, response)
      if (path === HANDSHAKE_PATH) await this.#greet(request, response)
      else if (isPage(path)) await this.#page(path, request, response)
      else if (path.startsWith(INSTALL_PATH)) await this.#install(path, request, response)
      else if (this.api === undefined) throw new MeshError('MESH0108', 'this node is starting')
      else this.api[(await this.#isOwnNix(path, request)) ? 'own' : 'tcp'](request, response)
    } catch (error) {
      const problem = problemDocumentOf(error)
      if (problem.code === 'MESH0001') this.#deps.log.error({ err: error }, 'request failed')
      send(response, problem.status, 'application/problem+json', JSON.stringify(problem))
    }
  }

  /** Returns whether this is a `nix log` request from the node's own user, which needs no password. */
  async #isOwnNix(path: string, request: IncomingMessage): Promise<boolean> {
    if (this.#deps.isEndpoint === true) return false
    const isAnonymous = !this.#deps.access.isUser(request) && !isForwarded(request)
    return isBuildLogPath(path) && isAnonymous && (await isOwnUser(request.socket))
  }

  #limit(buckets: TokenBuckets, { socket }: IncomingMessage, response: ServerResponse): void {
    const network = addressPrefixOf(socket.remoteAddress ?? '')
    const waitMs = buckets.take(network, this.#deps.clock.nowMs())
    if (waitMs === 0) return
    const seconds = Math.ceil(waitMs / 1000)
    response.setHeader('retry-after', seconds)
    throw new MeshError('MESH0605', `too many requests from ${socket.remoteAddress}`, {
      hints: [`try again in ${seconds} s`],
    })
  }

  async #greet(request: IncomingMessage, response: ServerResponse): Promise<void> {
    if (request.method !== 'POST') throw new MeshError('MESH0601', 'the handshake must be a POST')
    if (!(request.socket instanceof TLSSocket))
      throw new MeshError('MESH0603', 'the handshake requires https')
    const { peerAuthorizer, server, signer } = this.#deps
    const question = await this.#body(request, WEB_HANDSHAKE_BYTES_MAX)
    const { words, speaker } = verifyHandshake(question, server)
    const address = request.socket.remoteAddress ?? ''
    const greeting = decodeObject(Handshake, words, 'greeting')
    // Before a client sends a token's secret, it learns from the signature of a refusal who the server is.
    const isProbe = greeting.certificate === undefined && greeting.join === undefined
    const answer = await peerAuthorizer.answer(greeting, { peerId: speaker, address }, { isProbe })
    const bytes = signHandshakeResponse(
      encodeObject(HandshakeResponse, answer),
      question,
      server,
      signer,
    )
    send(response, 200, 'application/vnd.ipld.dag-cbor', bytes)
  }

  /** Reads an unauthenticated request's body, with a size limit and a timeout. */
  async #body(request: IncomingMessage, bytesMax: number): Promise<Uint8Array> {
    const timer = this.#deps.clock.setTimer(BODY_MS, () => request.destroy())
    try {
      return await collectBytes(request, bytesMax)
    } finally {
      timer.cancel()
    }
  }

  /** Serves the mesh program. It needs no authentication, since joining still requires a token. */
  async #install(path: string, request: IncomingMessage, response: ServerResponse): Promise<void> {
    if (this.#downloadCount >= DOWNLOADS_MAX)
      throw new MeshError('MESH0605', `${DOWNLOADS_MAX} machines fetch the program now`, {
        hints: ['try again in a minute'],
      })
    this.#downloadCount += 1
    // Packing the program takes a busy machine minutes. With a listener, Node keeps the idle connection open.
    const onIdle = (): void => this.#deps.log.info('a download waits while the program is packed')
    response.on('timeout', onIdle)
    try {
      const { path: file, sizeBytes } = await this.#deps.programs
        .find(path.slice(INSTALL_PATH.length))
        .finally(() => response.off('timeout', onIdle))
      if (response.destroyed) return
      response.writeHead(200, {
        'content-type': 'application/octet-stream',
        'content-length': sizeBytes,
      })
      // Ignore clients that disconnect during the download.
      await pipeline(createReadStream(file), response).catch((error: unknown) => {
        if (!hasCode(error, 'ERR_STREAM_PREMATURE_CLOSE', 'ECONNRESET', 'EPIPE')) throw error
      })
    } catch (error) {
      const isRun = request.url?.endsWith('?sh') === true
      if (!isRun || !(error instanceof MeshError) || error.code !== 'MESH0601') throw error
      send(response, 200, 'text/x-shellscript', scriptOfError(error))
    } finally {
      this.#downloadCount -= 1
    }
  }

  async #asset(
    name: keyof Assets,
    request: IncomingMessage,
    response: ServerResponse,
  ): Promise<void> {
    const asset = (await this.#loadAssets())[name]
    const isCurrent = request.url?.endsWith(`?${asset.version}`) === true
    const [encoding, body] = encodingFor(request, asset)
    response.writeHead(200, {
      'content-type': asset.type,
      'content-length': body.byteLength,
      'cache-control': isCurrent ? 'public, max-age=31536000, immutable' : 'no-store',
      vary: 'accept-encoding',
      ...(encoding === undefined ? {} : { 'content-encoding': encoding }),
    })
    response.end(body)
  }

  /** Serves a dashboard page, or redirects to the login with a return address. */
  async #show(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { access, sessions } = this.#deps
    if (
      sessions.find(request.headers.cookie) === undefined ||
      access.verified(request) === undefined
    ) {
      const to = request.url === '/' ? '' : `?to=${encodeURIComponent(request.url ?? '/')}`
      return redirect(response, `/login${to}`)
    }
    send(response, 200, HTML, dashboardPage(versionsOf(await this.#loadAssets())))
  }

  async #page(path: string, request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { sessions, logins } = this.#deps
    const text = async (bytesMax: number): Promise<string> =>
      Buffer.from(await this.#body(request, bytesMax)).toString()
    // Behind a reverse proxy, only the Origin header shows whether the browser uses TLS.
    const isSecure =
      request.socket instanceof TLSSocket || request.headers.origin?.startsWith('https:') === true
    switch (`${request.method} ${path}`) {
      case 'GET /app.js':
        return await this.#asset('app.js', request, response)
      case 'GET /app.css':
        return await this.#asset('app.css', request, response)
      case 'GET /icon.svg':
        return send(response, 200, 'image/svg+xml', ICON)
      case 'GET /login.js':
        return send(response, 200, 'text/javascript', LOGIN_SCRIPT)
      case 'GET /login':
      case `GET ${LOGIN_CALLBACK_PATH}`:
        return send(response, 200, HTML, loginPage(versionsOf(await this.#loadAssets())))
      case 'POST /login': {
        const code = await text(CODE_BYTES_MAX)
        response.setHeader('set-cookie', await sessions.redeem(code, { isSecure }))
        return sendJson(response, {})
      }
      case 'GET /login/providers':
        return sendJson(response, await logins.providers())
      case 'POST /login/start':
        return sendJson(response, await logins.start(await text(LOGIN_BODY_BYTES_MAX)))
      case 'POST /login/finish': {
        const body = await text(LOGIN_BODY_BYTES_MAX)
        response.setHeader('set-cookie', await logins.finish(body, { isSecure }))
        return sendJson(response, {})
      }
      case 'POST /logout':
        await sessions.end(request.headers.cookie)
        return redirect(response, '/login')
      default:
        if (request.method === 'GET' && isDashboardPath(path))
          return await this.#show(request, response)
        throw new MeshError('MESH0601', `there is no ${request.method} ${path}`)
    }
  }
}

const HTML = 'text/html; charset=utf-8'

const versionsOf = (assets: Assets): { readonly script: string; readonly style: string } => ({
  script: assets['app.js'].version,
  style: assets['app.css'].version,
})

/** Returns the smallest encoding that the browser accepts. */
function encodingFor(
  { headers }: IncomingMessage,
  { plain, gzip, brotli }: Asset,
): readonly [encoding: string | undefined, body: Buffer] {
  const accepted = headers['accept-encoding'] ?? ''
  if (/\bbr\b/.test(accepted)) return ['br', brotli]
  return /\bgzip\b/.test(accepted) ? ['gzip', gzip] : [undefined, plain]
}

const isPage = (path: string): boolean => PATHS.has(path) || isDashboardPath(path)

const PATHS: ReadonlySet<string> = new Set([
  '/app.css',
  '/app.js',
  '/icon.svg',
  '/login',
  '/login.js',
  '/login/providers',
  '/login/start',
  '/login/finish',
  LOGIN_CALLBACK_PATH,
  '/logout',
  HANDSHAKE_PATH,
])

export const pathOf = ({ url = '' }: IncomingMessage): string => url.split('?', 1)[0] ?? ''

function send(
  response: ServerResponse,
  status: number,
  type: string,
  body: string | Uint8Array,
): void {
  response.writeHead(status, { 'content-type': type, 'cache-control': 'no-store' })
  response.end(body)
}

const sendJson = (response: ServerResponse, value: object): void =>
  send(response, 200, 'application/json', JSON.stringify(value))

function redirect(response: ServerResponse, location: string): void {
  response.writeHead(303, { location, 'cache-control': 'no-store' })
  response.end()
}
