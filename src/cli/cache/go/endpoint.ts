/** HTTP requests to one named cache: at a URL with ordinary certificate checks, or at the socket of this machine's node. */
import { Agent, request as httpRequest, type IncomingMessage, type RequestOptions } from 'node:http'
import { Agent as TlsAgent } from 'node:https'
import { createSecureContext, getCACertificates } from 'node:tls'
import { urlToHttpOptions } from 'node:url'
import { hasCode } from '../../../base/errors.ts'
import { sendRequestBody } from '../../../io/net/request-body.ts'
import { CACHE_PATH } from '../../../wire/caches/caches.ts'
import type { Arguments } from '../../../client/invocation/command.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { findSocket } from '../../../client/remote/find-socket.ts'
import { cacheNameOf } from '../cache-queries.ts'
import { isPlainHttp, parseOriginOrThrow } from '../origin.ts'
import { TOKEN_VARIABLE } from '../tool-settings.ts'

type Place = Pick<Context, 'clock' | 'env' | 'cwd'>

interface Call {
  /** The entry's key; empty to address the cache itself. */
  readonly key: string
  /** The body to PUT; absent for a GET. `open` may be called twice. */
  readonly body?: { readonly size: number; readonly open: () => AsyncIterable<Uint8Array> }
  readonly signal: AbortSignal
}

export interface CacheHttpClient extends Disposable {
  /** Sends a request and resolves when the response headers arrive, regardless of status. */
  send(call: Call): Promise<IncomingMessage>
}

/** Returns the URL from `--url` or MESH_CACHE_URL, or an empty string for the local node. */
export const configuredCacheUrl = ({ env }: Place, args: Arguments): string =>
  args.text('url') ?? env['MESH_CACHE_URL'] ?? ''

/** Opens a client for the named cache. Throws MESH0002, or the errors of `findSocket` if no URL is given. */
export async function openCacheHttpClient(
  context: Place,
  args: Arguments,
): Promise<CacheHttpClient> {
  const base = `${CACHE_PATH}${cacheNameOf(args.operand(0))}/`
  const token = context.env[TOKEN_VARIABLE]?.trim() ?? ''
  const target = await targetOf(context, args)
  const send = ({ key, body, signal }: Call, isRepeated: boolean): Promise<IncomingMessage> =>
    new Promise((resolve, reject) => {
      const headers = {
        'user-agent': 'mesh-cache-go',
        ...(token === '' ? {} : { authorization: `Bearer ${token}` }),
        ...(body === undefined ? {} : { 'content-length': body.size }),
      }
      const method = body === undefined ? 'GET' : 'PUT'
      const request = httpRequest({ ...target, method, path: base + key, headers, signal })
      let isAnswered = false
      request.once('response', (response) => {
        isAnswered = true
        resolve(response)
      })
      request.on('error', (error) => {
        if (isAnswered) return
        isAnswered = true
        // The server may have closed an idle connection just as it was used again.
        const isStale = request.reusedSocket && hasCode(error, 'ECONNRESET', 'EPIPE')
        if (isStale && !isRepeated) resolve(send({ key, signal, ...(body && { body }) }, true))
        else reject(error)
      })
      if (body === undefined) request.end()
      else sendRequestBody(request, body.open()).catch((error: Error) => request.destroy(error))
    })
  return { send: (call) => send(call, false), [Symbol.dispose]: () => target.agent.destroy() }
}

async function targetOf(
  context: Place,
  args: Arguments,
): Promise<RequestOptions & { readonly agent: Agent }> {
  const url = configuredCacheUrl(context, args)
  if (url === '')
    return { socketPath: await findSocket(context, args), agent: new Agent({ keepAlive: true }) }
  const origin = parseOriginOrThrow(args.flag('url') ? '--url' : 'MESH_CACHE_URL', url)
  const address = urlToHttpOptions(new URL(origin))
  if (isPlainHttp(origin)) return { ...address, agent: new Agent({ keepAlive: true }) }
  // Add the system's CAs, which include corporate CAs and honour SSL_CERT_FILE.
  const ca = [...new Set([...getCACertificates('default'), ...getCACertificates('system')])]
  const secureContext = createSecureContext({ ca })
  return { ...address, agent: new TlsAgent({ keepAlive: true, secureContext }) }
}
