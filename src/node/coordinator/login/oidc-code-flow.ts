/** The root as an OIDC client: the authorization code flow with PKCE. The root keeps no state between its two steps. */
import { createHmac } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import * as client from 'openid-client'
import { request, type Dispatcher } from 'undici'
import type { Clock } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { truncateText } from '../../../base/truncate-text.ts'
import { collectBytes } from '../../../io/async/collect-bytes.ts'
import { openAgent } from '../../../io/net/external-http.ts'
import { LOGIN_CALLBACK_PATH, type OidcCallback } from '../../../wire/api/logins.ts'
import type { LoginProvider } from '../../config/login-settings.ts'
import { isIssuerUrl } from '../../config/oidc-settings.ts'
import { ANSWER_MS, CLOCK_TOLERANCE_MS, DOCUMENT_BYTES_MAX } from './oidc-issuer.ts'
import { mergeClaims, type Claims } from './oidc-rules.ts'

const DISCOVERY_FRESH_MS = 60_000
const CONNECTIONS_MAX = 16
const REASON_CHARS_MAX = 400

const derive = (secret: string, use: 'state' | 'nonce' | 'verifier'): string =>
  createHmac('sha256', secret).update(use).digest('base64url')

/** The library also escapes `-`, `_` and `.`, which the ids and secrets of GitLab and Google have. Those do not unescape. */
const basicAuthentication =
  (secret: string): client.ClientAuth =>
  (_server, { client_id: id }, _body, headers) =>
    headers.set('authorization', `Basic ${btoa([id, secret].map(encodeURIComponent).join(':'))}`)

export class OidcCodeFlow implements AsyncDisposable {
  readonly #clock: Clock
  readonly #provider: LoginProvider
  readonly #agent: Dispatcher
  #discovered: { readonly server: client.ServerMetadata; readonly atMs: number } | undefined

  constructor(clock: Clock, provider: LoginProvider) {
    this.#clock = clock
    this.#provider = provider
    this.#agent = openAgent(provider.issuer, { connectMs: ANSWER_MS, connections: CONNECTIONS_MAX })
  }

  /** Returns the provider's URL at which the browser logs in. Throws MESH0504. */
  async start(origin: string, secret: string): Promise<string> {
    return client.buildAuthorizationUrl(await this.#configuration(), {
      redirect_uri: new URL(LOGIN_CALLBACK_PATH, origin).href,
      scope: [...new Set(['openid', ...this.#provider.scopes])].join(' '),
      state: derive(secret, 'state'),
      nonce: derive(secret, 'nonce'),
      code_challenge: await client.calculatePKCECodeChallenge(derive(secret, 'verifier')),
      code_challenge_method: 'S256',
    }).href
  }

  /** Redeems the code, and returns the person's verified claims. Throws MESH0504 and MESH0603. */
  async finish({ origin, secret, query }: OidcCallback): Promise<Claims> {
    const configuration = await this.#configuration()
    const url = new URL(LOGIN_CALLBACK_PATH, origin)
    url.search = query
    try {
      const tokens = await client.authorizationCodeGrant(configuration, url, {
        expectedState: derive(secret, 'state'),
        expectedNonce: derive(secret, 'nonce'),
        pkceCodeVerifier: derive(secret, 'verifier'),
      })
      const claims = tokens.claims()
      if (claims === undefined) throw new Error('the response has no ID token')
      if (configuration.serverMetadata().userinfo_endpoint === undefined) return claims
      return mergeClaims(
        claims,
        await client.fetchUserInfo(configuration, tokens.access_token, claims.sub),
      )
    } catch (error) {
      throw new MeshError(
        'MESH0603',
        `the login at ${this.#provider.name} failed: ${reasonOf(error)}`,
        {
          hints: ['try again; if that fails too, ask an operator to check [[trust.login]]'],
        },
      )
    }
  }

  /** Builds a new configuration each time, so that rotated keys and secrets apply at once. */
  async #configuration(): Promise<client.Configuration> {
    const { name, issuer, 'client-id': id } = this.#provider
    // The settings allow plain HTTP only on loopback.
    const execute = issuer.startsWith('http:') ? [client.allowInsecureRequests] : []
    const transport = { [client.customFetch]: this.#fetch, timeout: ANSWER_MS / 1000 }
    try {
      const atMs = this.#clock.nowMs()
      if (this.#discovered === undefined || atMs - this.#discovered.atMs > DISCOVERY_FRESH_MS) {
        const found = await client.discovery(new URL(issuer), id, {}, undefined, {
          ...transport,
          execute,
        })
        this.#discovered = { server: found.serverMetadata(), atMs }
      }
      const configuration = new client.Configuration(
        this.#discovered.server,
        id,
        { [client.clockTolerance]: CLOCK_TOLERANCE_MS / 1000 },
        await this.#authentication(),
      )
      for (const extend of [...execute, client.enableNonRepudiationChecks]) extend(configuration)
      return Object.assign(configuration, transport)
    } catch (error) {
      throw new MeshError(
        'MESH0504',
        `the root cannot use the provider ${name} at ${issuer}: ${reasonOf(error)}`,
        {
          hints: ['try again later, or ask an operator to check [[trust.login]]'],
        },
      )
    }
  }

  async #authentication(): Promise<client.ClientAuth> {
    const { 'client-secret-file': file, 'client-auth': method } = this.#provider
    if (file === undefined) return client.None()
    const secret = (await readFile(file, 'utf8')).trim()
    return method === 'post' ? client.ClientSecretPost(secret) : basicAuthentication(secret)
  }

  /** Unlike the global `fetch`, this one uses the machine's proxies and CAs, and limits the response's size. */
  readonly #fetch: client.CustomFetch = async (url, { method, headers, body, signal = null }) => {
    if (!isIssuerUrl(url)) throw new Error(`${url} is not an https URL`)
    const response = await request(url, {
      method,
      headers,
      signal,
      dispatcher: this.#agent,
      body: body instanceof URLSearchParams ? body.toString() : null,
    })
    return new Response(await collectBytes(response.body, DOCUMENT_BYTES_MAX), {
      status: response.statusCode,
      headers: { 'content-type': String(response.headers['content-type']) },
    })
  };

  [Symbol.asyncDispose](): Promise<void> {
    return this.#agent.destroy()
  }
}

/** The library's own messages are generic; the details are in the provider's error code or in the cause. */
function reasonOf(error: unknown): string {
  if (
    error instanceof client.ResponseBodyError ||
    error instanceof client.AuthorizationResponseError
  )
    return truncateText(
      [error.error, error.error_description].filter(Boolean).join(': '),
      REASON_CHARS_MAX,
    )
  const cause = error instanceof Error ? error.cause : undefined
  if (cause instanceof Response) return `${messageOf(error)} (status ${cause.status})`
  return truncateText(messageOf(cause instanceof Error ? cause : error), REASON_CHARS_MAX)
}
