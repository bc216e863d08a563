/**
 * Named caches over HTTP: GET, HEAD and PUT of `/cache/NAME/KEY`, as Bazel, ccache, sccache, Gradle, Turborepo and Nx
 * send them. Several of these fail their build on a status other than 200 and 404, so whatever keeps a read from
 * succeeding is a miss, unless the client lacks the right.
 */
import type { IncomingMessage, OutgoingHttpHeaders, ServerResponse } from 'node:http'
import { finished } from 'node:stream'
import type { Logger } from 'pino'
import { hasCode, MeshError, messageOf, type ErrorCode } from '../../base/errors.ts'
import { writeAndFlush } from '../../io/async/drained.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { SMALL_BLOB_BYTES_MAX } from '../../store/blob-source.ts'
import type { BlobMemory } from '../../store/fs/hot-blobs.ts'
import { pipeBlobReader } from '../../store/read-blob.ts'
import { openVerified } from '../../store/verified-blob.ts'
import type { CacheValue } from '../../wire/caches/cache-messages.ts'
import { CACHE_PATH, type CacheClientKind } from '../../wire/caches/caches.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { findResultBlobs } from './bazel-results.ts'
import {
  bazelKeyOf,
  staticResponseOf,
  isSccacheWriteProbe,
  headersToStore,
  cacheKeyOfUrl,
  refusedWriteStatus,
  headersToSend,
  detectCacheClient,
} from './dialects.ts'
import { assertWriteAllowed, receiveValue, type NamedCacheHandle } from './open-cache.ts'
import { executionResultKey, type ExecutionResultCache } from './executed-results.ts'

const KEY_CHARS_MAX = 1_024
/** Maximum concurrent uploads; further ones are refused. */
const UPLOADS_MAX = 512
const REASON_CHARS_MAX = 300
const STATUS: Partial<Record<ErrorCode, number>> = {
  MESH0210: 400,
  MESH0211: 413,
  MESH0502: 400,
  MESH0503: 507,
  MESH0601: 404,
  MESH0603: 403,
  MESH0605: 429,
  MESH0607: 401,
}

/** Opens a cache for the client of one request. Throws MESH0607 for unknown credentials, MESH0603 and MESH0601. */
export type CacheOpener = (name: string) => Promise<NamedCacheHandle>

interface Exchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  readonly path: string
  readonly key: string
  readonly tool: CacheClientKind
}

export class HttpCache {
  readonly #store: BlobStore
  readonly #log: Logger
  readonly #executed: ExecutionResultCache
  readonly #hot: BlobMemory
  #uploadCount = 0

  constructor(
    {
      store,
      log,
    }: { readonly store: BlobStore & { readonly hot: BlobMemory }; readonly log: Logger },
    executed: ExecutionResultCache,
  ) {
    this.#executed = executed
    this.#hot = store.hot
    this.#store = store
    this.#log = log
  }

  /** Answers a request whose path begins with CACHE_PATH. Never rejects. */
  async serve(
    request: IncomingMessage,
    response: ServerResponse,
    open: CacheOpener,
  ): Promise<void> {
    const { method = '', url = '', headers } = request
    const [, name = '', path = '', query = ''] =
      /^([^/?]*)\/*([^?]*)\??(.*)$/s.exec(url.slice(CACHE_PATH.length)) ?? []
    const tool = detectCacheClient(path, headers['user-agent'])
    const exchange = { request, response, path, key: cacheKeyOfUrl(path, query, tool), tool }
    try {
      const fixed = staticResponseOf(method, path)
      if (fixed !== undefined) send(response, fixed.status, fixed.type, fixed.body)
      else if (method === 'PUT') await this.#write(await open(name), exchange)
      else if (method !== 'GET' && method !== 'HEAD')
        send(response, 405, 'text/plain', 'a cache takes GET, HEAD and PUT\n', {
          allow: 'GET, HEAD, PUT',
        })
      else if (path !== '') await this.#read(await open(name), exchange)
      else {
        const { user, mayWrite } = await open(name)
        send(response, 200, 'application/json', JSON.stringify({ cache: name, user, mayWrite }))
      }
    } catch (error) {
      if (!(error instanceof MeshError) && !request.destroyed && !response.destroyed)
        this.#log.warn({ err: error, cache: name }, 'request for a cache failed')
      // Once the headers are sent, only closing the connection can signal an incomplete value.
      if (response.headersSent) response.destroy()
      else refuse(exchange, error)
    }
  }

  async #read(cache: NamedCacheHandle, exchange: Exchange): Promise<void> {
    const { request, response, path, key, tool } = exchange
    const bazel = bazelKeyOf(key)
    const isCounted =
      request.method === 'GET' && bazel?.kind !== 'cas' && !isSccacheWriteProbe(path)
    let isHit = false
    let readBytes = 0
    try {
      checkKey(key)
      const isResult = bazel?.kind === 'ac' && tool !== 'ccache'
      const blob =
        isResult && bazel.prefix === ''
          ? await this.#executed.find(cache, bazel.digest, { mayExecute: false })
          : undefined
      const [value] = blob ? [{ blob }] : await cache.find([key], { isRead: true })
      isHit =
        value !== undefined &&
        (!isResult ||
          blob !== undefined ||
          (await this.#isWholeResult(cache, value.blob, bazel.prefix))) &&
        (await this.#sendValue(
          cache,
          value,
          blob && bazel ? { ...exchange, key: executionResultKey(bazel.digest) } : exchange,
        ))
      if (!isHit) send(response, 404, 'text/plain', 'not in the cache\n')
      else if (request.method === 'GET') readBytes = value?.blob.size ?? 0
    } finally {
      if (isCounted) cache.count(tool, isHit ? { hits: 1, readBytes } : { misses: 1 })
      else if (readBytes > 0) cache.count(tool, { readBytes })
    }
  }

  /** Checks that the cache has all blobs of a result. A value that is not an `ActionResult` passes. */
  async #isWholeResult(cache: NamedCacheHandle, blob: BlobRef, prefix: string): Promise<boolean> {
    try {
      return (await findResultBlobs({ store: this.#store, cache }, blob, prefix)) !== undefined
    } catch (error) {
      if (hasCode(error, 'MESH0210', 'MESH0211')) return true
      throw error
    }
  }

  /** Sends a value. Returns false, without sending anything, if no node has an intact copy. */
  async #sendValue(
    cache: NamedCacheHandle,
    value: CacheValue,
    { request, response, key }: Exchange,
  ): Promise<boolean> {
    const { digest, size } = value.blob
    const headers = headersOf(value)
    if (request.method === 'HEAD') {
      response.writeHead(200, headers).end()
      return true
    }
    const store = this.#store
    const hot = this.#hot.get(digest)
    const whole = hot ?? (size <= SMALL_BLOB_BYTES_MAX ? await store.read(digest, size) : undefined)
    if (whole?.byteLength === size) {
      if (hot === undefined) this.#hot.offer(digest, whole)
      response.writeHead(200, headers).end(whole)
      return true
    }
    const fetch = (): Promise<unknown> => cache.find([key], { isRead: true })
    await using reader = await openVerified({ store, fetch }, value.blob)
    if (reader === undefined) return false
    response.writeHead(200, headers)
    await pipeBlobReader(reader, (bytes) => writeAndFlush(response, bytes))
    response.end()
    return true
  }

  async #write(
    cache: NamedCacheHandle,
    { request, response, path, key, tool }: Exchange,
  ): Promise<void> {
    if (isSccacheWriteProbe(path)) {
      assertWriteAllowed(cache, 0)
      return send(response, 200, 'application/json', '{}')
    }
    const bazel = bazelKeyOf(key)
    const digest = bazel?.kind === 'cas' ? bazel.digest : undefined
    this.#uploadCount += 1
    try {
      assertWriteAllowed(cache, Number(request.headers['content-length'] ?? 0))
      checkKey(key)
      if (request.headers['content-range'] !== undefined)
        throw new MeshError('MESH0210', 'a value is written whole, without content-range')
      if (this.#uploadCount > UPLOADS_MAX)
        throw new MeshError('MESH0605', `${UPLOADS_MAX} uploads are under way`)
      // Keep the connection open if the upload is rejected midway.
      const body = request.iterator({ destroyOnReturn: false })
      const blob = await receiveValue({ store: this.#store, cache }, body, digest)
      await cache.put([[key, { blob, ...headersToStore(request.headers, tool) }]])
      cache.count(tool, { writes: digest === undefined ? 1 : 0, writtenBytes: blob.size })
    } catch (error) {
      cache.count(tool, { refused: 1 })
      throw error
    } finally {
      this.#uploadCount -= 1
    }
    send(response, 200, 'application/json', '{}')
  }
}

/** The first headers stop browsers from rendering a value, which is untrusted and shares the dashboard's origin. */
function headersOf(value: CacheValue): OutgoingHttpHeaders {
  const headers = {
    'content-type': 'application/octet-stream',
    'content-disposition': 'attachment',
    'content-security-policy': 'sandbox',
    'x-content-type-options': 'nosniff',
    'cache-control': 'no-store',
    'content-length': value.blob.size,
    etag: `"${value.blob.digest}"`,
  }
  return value.headers === undefined ? headers : { ...headersToSend(value), ...headers }
}

function checkKey(key: string): void {
  if (key === '' || key.length > KEY_CHARS_MAX)
    throw new MeshError('MESH0210', `a key has 1 to ${KEY_CHARS_MAX} characters, not ${key.length}`)
}

function refuse({ request, response, path, tool }: Exchange, error: unknown): void {
  const { code, hints } =
    error instanceof MeshError ? error : { code: 'MESH0505' as const, hints: [] }
  const detail = messageOf(error)
  const text = [`${code}: ${detail}`, ...hints].join('; ')
  const headers: OutgoingHttpHeaders = {}
  let status = STATUS[code] ?? 503
  if (request.method === 'PUT') status = refusedWriteStatus(status, tool)
  else if (path !== '' && status !== 401 && status !== 403) {
    status = 404
    headers['mesh-miss'] = text.replaceAll(/[^ -~]/g, '?').slice(0, REASON_CHARS_MAX)
  }
  // Nix, curl and Java send a password only after this challenge.
  if (status === 401) headers['www-authenticate'] = 'Basic realm="mesh cache"'
  request.resume()
  if (path === '') {
    const problem = JSON.stringify({ status, code, title: detail, detail, hints })
    send(response, status, 'application/problem+json', problem, headers)
  } else if (tool === 'turbo') {
    const body = JSON.stringify({ code: 'forbidden', message: text })
    send(response, status, 'application/json', body, headers)
  } else send(response, status, 'text/plain', `${text}\n`, headers)
}

function send(
  response: ServerResponse,
  status: number,
  type: string,
  body: string,
  headers: OutgoingHttpHeaders = {},
): void {
  response.writeHead(status, {
    'content-type': type,
    'content-length': Buffer.byteLength(body),
    'x-content-type-options': 'nosniff',
    'cache-control': 'no-store',
    ...headers,
  })
  if (response.shouldKeepAlive || response.req.complete) return void response.end(body)
  // The end closes the connection, and a client that still uploads would see a reset instead of the status.
  response.write(body)
  finished(response.req.resume(), () => response.end())
}
