/** The calls by which a node has the root log a browser in, with an OIDC provider or a token. */
import * as z from 'zod'
import { text } from '../core/names.ts'
import { PROOF_BYTES_MAX, BEARER_TOKEN_PREFIX } from '../trust/proof.ts'

export const LOGIN_PROVIDERS_MAX = 8
export const LOGIN_BODY_BYTES_MAX = 32 * 1024
export const SESSION_MS_MAX = 12 * 3600_000
/** The path of the redirect URI that is registered at the provider. */
export const LOGIN_CALLBACK_PATH = '/login/callback'

export const LoginProviders = z.object({ providers: z.array(text(64)).max(LOGIN_PROVIDERS_MAX) })
export type LoginProviders = z.infer<typeof LoginProviders>

export const LoginStartRequest = z.object({
  provider: text(64),
  /** The origin at which the browser has opened the dashboard. */
  origin: z.url({ protocol: /^https?$/ }).max(512),
})
export type LoginStartRequest = z.infer<typeof LoginStartRequest>

/** The browser keeps this secret during a login. The state, the nonce and the PKCE verifier are derived from it. */
const FlowSecret = z.string().regex(/^[\w-]{43}$/)

export const LoginStartResponse = z.object({
  url: z.url({ protocol: /^https?$/ }).max(8_192),
  secret: FlowSecret,
})
export type LoginStartResponse = z.infer<typeof LoginStartResponse>

const OidcCallback = LoginStartRequest.extend({
  secret: FlowSecret,
  /** The query string with which the provider has sent the browser back. */
  query: text(8_192),
})
export type OidcCallback = z.infer<typeof OidcCallback>

export const LoginRequest = z.union([z.object({ token: text(2 * PROOF_BYTES_MAX) }), OidcCallback])
export type LoginRequest = z.infer<typeof LoginRequest>

export const LoginResponse = z.object({
  /** The bearer token of the session. The node keeps it, and gives the browser a cookie. */
  proof: z.base64().max(2 * PROOF_BYTES_MAX),
  lifeMs: z.int().min(0).max(SESSION_MS_MAX),
})
export type LoginResponse = z.infer<typeof LoginResponse>

/** Maximum length of the Authorization header, whose proof may be base64-encoded twice. */
export const AUTHORIZATION_CHARS_MAX =
  2 * (BEARER_TOKEN_PREFIX.length + Math.ceil((PROOF_BYTES_MAX * 4) / 3) + 16)

export const BrowserLoginRequest = z.object({ pass: z.string().max(AUTHORIZATION_CHARS_MAX) })

export const LoginCode = z.object({ code: z.string(), http: z.string(), isProxied: z.boolean() })
