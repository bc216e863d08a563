/**
 * Connects to servers outside of the mesh, such as those of sources and mirrors. As curl does, it uses the proxies that
 * the environment names, trusts the certificate authorities that the machine trusts, follows redirects, and logs in with
 * the user and the password of the URL.
 */
import type { LookupFunction } from 'node:net'
import { createSecureContext, getCACertificates } from 'node:tls'
import { EnvHttpProxyAgent, interceptors, type Dispatcher } from 'undici'

/** As many redirects as `fetch` follows. */
const REDIRECTIONS_MAX = 20

const THIS_MACHINE = /^(?:localhost|127(?:\.\d+){3}|\[::1\])$/

type OutwardOptions = Pick<
  EnvHttpProxyAgent.Options,
  'connections' | 'headersTimeout' | 'bodyTimeout'
> & {
  readonly connectMs: number
  /** Finds the addresses of servers that are reached without a proxy. */
  readonly lookup?: LookupFunction
}

/**
 * A dispatcher for requests to `url`, which follows no redirects. Reads `http_proxy`, `https_proxy` and `no_proxy`, in
 * either case; no proxy is used for this machine itself. Loading the certificate authorities takes a tenth of a second
 * the first time. The caller destroys the dispatcher.
 */
export function openAgent(url: string, options: OutwardOptions): Dispatcher {
  const { connectMs, lookup, ...rest } = options
  // Node has its own list of certificate authorities, which lacks those of companies.
  const authorities = new Set([...getCACertificates('default'), ...getCACertificates('system')])
  const tls = { secureContext: createSecureContext({ ca: [...authorities] }), timeout: connectMs }
  return new EnvHttpProxyAgent({
    ...rest,
    ...(THIS_MACHINE.test(new URL(url).hostname) ? { httpProxy: '', httpsProxy: '' } : {}),
    pipelining: 1,
    connect: lookup === undefined ? tls : { ...tls, lookup },
    requestTls: tls,
    proxyTls: tls,
  })
}

/** The same for requests to `url` and to its redirects, with the login that the URL has. */
export function openOutward(url: string, options: OutwardOptions): Dispatcher {
  const agent = openAgent(url, options).compose(
    interceptors.redirect({ maxRedirections: REDIRECTIONS_MAX }),
  )
  const authorization = authorizationIn(url)
  if (authorization === undefined) return agent
  // Above the redirects, which take it along to the same server only.
  return agent.compose((dispatch) => (request, handler) => {
    const headers = Object.assign({ authorization }, request.headers)
    return dispatch({ ...request, headers }, handler)
  })
}

/** Of a URL such as `https://user:password@mirror.lan/`. */
function authorizationIn(url: string): string | undefined {
  const { username, password } = new URL(url)
  if (username === '' && password === '') return undefined
  const text = `${decodeURIComponent(username)}:${decodeURIComponent(password)}`
  return `Basic ${Buffer.from(text).toString('base64')}`
}

/** The URL as it may be shown. */
export function withoutPassword(url: string): string {
  const shown = new URL(url)
  if (shown.password === '') return url
  shown.password = '***'
  return shown.href
}
