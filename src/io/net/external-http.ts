/**
 * Connects to servers outside of the mesh, such as those of sources and mirrors. As curl does, it uses the proxies that
 * the environment names, trusts the certificate authorities that the machine trusts, follows redirects, and logs in with
 * the user and the password of the URL.
 */
import type { LookupFunction } from 'node:net'
import { createSecureContext, getCACertificates, type SecureContext } from 'node:tls'
import { Agent, Dispatcher, EnvHttpProxyAgent, interceptors, util } from 'undici'
import { noProxyNetworks } from './no-proxy-networks.ts'

/** Maximum number of redirects, as in the global `fetch`. */
const REDIRECTIONS_MAX = 20

const THIS_MACHINE = /^(?:localhost|127(?:\.\d+){3}|\[::1\])$/

/** All agents share it, because parsing the CAs costs more than most downloads. */
let secureContext: SecureContext | undefined

type OutwardOptions = Pick<
  EnvHttpProxyAgent.Options,
  'connections' | 'headersTimeout' | 'bodyTimeout'
> & {
  readonly connectMs: number
  /** Finds the addresses of servers that are reached without a proxy. */
  readonly lookup?: LookupFunction
}

/**
 * Returns a dispatcher for `url` that follows no redirects; the caller must destroy it. Honours `http_proxy`,
 * `https_proxy` and `no_proxy` in upper or lower case, except for localhost. The first call takes 0.1 s to load CAs.
 */
export function openAgent(url: string, options: OutwardOptions): Dispatcher {
  const { connectMs, lookup, ...rest } = options
  // Node's bundled CA list lacks corporate CAs.
  secureContext ??= createSecureContext({
    ca: [...new Set([...getCACertificates('default'), ...getCACertificates('system')])],
  })
  const tls = { secureContext, timeout: connectMs }
  const common = {
    ...rest,
    pipelining: 1,
    connect: lookup === undefined ? tls : { ...tls, lookup },
  }
  const direct = new Agent(common)
  if (THIS_MACHINE.test(new URL(url).hostname)) return direct
  const proxied = new EnvHttpProxyAgent({ ...common, requestTls: tls, proxyTls: tls })
  const isExempt = noProxyNetworks(variable('no_proxy') ?? '')
  // undici falls back to http_proxy even if https_proxy was emptied on purpose.
  const isHttpsDirect = variable('https_proxy') === ''
  const dispatch: Dispatcher['dispatch'] = (request, handler) => {
    const { protocol, hostname } = new URL(request.origin ?? url)
    const isDirect = isExempt(hostname) || (protocol === 'https:' && isHttpsDirect)
    return (isDirect ? direct : proxied).dispatch(request, handler)
  }
  return Object.assign(new Dispatcher(), {
    dispatch,
    close: async () => void (await Promise.all([direct.close(), proxied.close()])),
    destroy: async (reason: Error | null = null) =>
      void (await Promise.all([direct.destroy(reason), proxied.destroy(reason)])),
  })
}

/** Reads an environment variable with the same precedence as undici. */
const variable = (name: string): string | undefined =>
  process.env[name] ?? process.env[name.toUpperCase()]

/** Logins by host name. */
export type Logins = ReadonlyMap<string, { readonly user: string; readonly password: string }>

/** Like `openAgent`, but follows redirects and sends the URL's credentials. With `logins`, it serves one request. */
export function openRedirectingAgent(
  url: string,
  options: OutwardOptions,
  logins?: Logins,
): Dispatcher {
  const agent = openAgent(url, options).compose(
    ...(logins === undefined ? [] : [loginInterceptor(url, logins)]),
    interceptors.redirect({ maxRedirections: REDIRECTIONS_MAX }),
  )
  const authorization = authorizationIn(url)
  if (authorization === undefined) return agent
  // Add the header outside the redirect interceptor, which forwards it only to the same origin.
  return agent.compose((dispatch) => (request, handler) => {
    const headers = Object.assign({ authorization }, request.headers)
    return dispatch({ ...request, headers }, handler)
  })
}

/** Runs for each step of a redirect, so that a host gets only its own login, and none in clear after a step with TLS. */
function loginInterceptor(url: string, logins: Logins): Dispatcher.DispatcherComposeInterceptor {
  let wasEncrypted = false
  return (dispatch) => (request, handler) => {
    const { protocol, hostname } = new URL(request.origin ?? url)
    const login = logins.get(hostname.replaceAll(/^\[|\]$/g, ''))
    wasEncrypted ||= protocol === 'https:'
    if (login === undefined || (wasEncrypted && protocol !== 'https:'))
      return dispatch(request, handler)
    const given = Array.isArray(request.headers)
      ? util.parseHeaders(request.headers)
      : request.headers
    const headers = Object.assign({ authorization: basic(login.user, login.password) }, given)
    return dispatch({ ...request, headers }, handler)
  }
}

const basic = (user: string, password: string): string =>
  `Basic ${Buffer.from(`${user}:${password}`).toString('base64')}`

/** Returns the Basic authorization header for a URL such as `https://user:password@mirror.lan/`. */
function authorizationIn(url: string): string | undefined {
  const { username, password } = new URL(url)
  if (username === '' && password === '') return undefined
  return basic(decodeURIComponent(username), decodeURIComponent(password))
}

/** Hides the password, or else the user name, which some servers take as a token. */
export function withoutPassword(url: string): string {
  const shown = new URL(url)
  if (shown.username === '' && shown.password === '') return url
  shown[shown.password === '' ? 'username' : 'password'] = '***'
  return shown.href
}

export const hasLogin = (url: string): boolean => withoutPassword(url) !== url
