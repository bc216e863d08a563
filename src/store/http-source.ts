/**
 * Fetches blobs over HTTP from other nodes and from mirrors, which may be static directories.
 *
 * Handles servers that ignore Range, compress unasked, or support only one of the two URL layouts.
 */
import { Pool, type Dispatcher } from 'undici'
import { sleep, type Clock } from '../base/clock.ts'
import { MeshError, messageOf } from '../base/errors.ts'
import { collectBytes } from '../io/async/collect-bytes.ts'
import { encodeBatch } from '../wire/blobs/blob-batch.ts'
import {
  ACCEPTS_PRESIGNED_HEADER,
  PresignedRanges,
  PRESIGNED_RANGES_STATUS,
} from '../wire/blobs/bucket.ts'
import {
  BASE_TREES_HEADER,
  encodeBaseTrees,
  encodeBatchRequest,
} from '../wire/blobs/cas-messages.ts'
import { decodeObject, OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import type { ChunkList } from '../wire/blobs/chunk-list.ts'
import { CLIENT_VERIFIES_HEADER, type BlobRef, type Digest } from '../wire/core/digest.ts'
import {
  BATCH_ITEMS_MAX,
  SOURCE_CONNECT_TIMEOUT_MS,
  CHUNK_LIST_TIMEOUT_MS,
  RangeUnsupportedError,
  CONCURRENT_FETCHES_MAX,
  SourceError,
  WHOLE_TREE_HEADER,
  type SizeOptions,
  type BatchFetchOptions,
  type BlobSource,
  type FetchRange,
  type WholeBlobResponse,
} from './blob-source.ts'
import { PresignedUrlReader } from './bucket/presigned-url-reader.ts'
import { parseReceivedChunkList } from './cas/received-chunk-list.ts'
import { decodeContentEncoding, withExactLength } from './http-body.ts'
import { openRedirectingAgent, withoutPassword } from '../io/net/external-http.ts'
import { fingerprintConnector, type PeerTlsCredentials } from './fingerprint-connector.ts'
import { STALL_TIMEOUT_MS } from './fetch/progress.ts'
import { streamUnlessStalled } from './fetch/stall-watch.ts'
import { awaitWithTimeout } from './stall-limit.ts'

const BACKSTOP_MS = 30_000
/** Initial delay after a 429 without Retry-After; doubles each time. */
const BUSY_MS = 500
/** Maximum total wait per request at a server that responds with 429. */
const BUSY_MS_MAX = 60_000

export interface HttpSource extends BlobSource, AsyncDisposable {
  /** Returns a blob's size; undefined if the blob is missing or the server reports no size. Throws if the server fails. */
  sizeOf(digest: Digest, options: SizeOptions): Promise<number | undefined>
}

interface HttpSourceOptions {
  /** Base URL, to which `/cas/…` is appended. */
  readonly url: string
  readonly kind: 'peer' | 'mirror'
  readonly name?: string
  /** Credentials for HTTPS to another node. If absent, certificates are validated against the usual CAs. */
  readonly access?: PeerTlsCredentials
}

/** Creates a source that connects on first use. */
export function openHttpSource(
  deps: { readonly clock: Clock },
  options: HttpSourceOptions,
): HttpSource {
  return new Http(deps, options)
}

class Http implements HttpSource {
  readonly name: string
  readonly kind: 'peer' | 'mirror'
  readonly fetchMany?: NonNullable<BlobSource['fetchMany']>
  readonly #clock: Clock
  readonly #origin: string
  readonly #open: () => Dispatcher
  #dispatcher: Dispatcher | undefined
  #isClosed = false
  readonly #base: string
  readonly #access: PeerTlsCredentials | undefined
  /** Reads presigned bucket URLs. Only peers may redirect to a bucket; mirrors may not. */
  readonly #direct: PresignedUrlReader | undefined
  #sendsRanges = true
  /** Accept-Encoding: zstd for remote nodes. Over loopback, compression costs more than it saves. */
  readonly #encoding: string
  /** Candidate URL layouts, in the order to try. */
  #layouts: readonly ((digest: Digest) => string)[]

  constructor(deps: { readonly clock: Clock }, options: HttpSourceOptions) {
    const url = new URL(options.url)
    this.name = options.name ?? withoutPassword(options.url)
    this.kind = options.kind
    this.#clock = deps.clock
    this.#access = options.access
    this.#encoding = options.access === undefined ? 'identity' : 'zstd'
    this.#base = url.pathname.replace(/\/+$/, '')
    // Stalls are detected by stall-watch.ts; the pool's timeouts only clean up abandoned requests.
    const limits = {
      connections: CONCURRENT_FETCHES_MAX,
      headersTimeout: BACKSTOP_MS,
      bodyTimeout: BACKSTOP_MS,
    }
    this.#origin = url.origin
    this.#open = () =>
      options.kind === 'mirror'
        ? openRedirectingAgent(options.url, { ...limits, connectMs: SOURCE_CONNECT_TIMEOUT_MS })
        : new Pool(url.origin, {
            ...limits,
            pipelining: 1,
            connect:
              options.access === undefined
                ? { timeout: SOURCE_CONNECT_TIMEOUT_MS }
                : fingerprintConnector(deps, options.access),
          })
    this.#layouts = options.kind === 'peer' ? [flat] : [sharded, flat]
    // Only peers support batch requests; a mirror may be a static file server.
    if (options.kind === 'peer') {
      this.#direct = new PresignedUrlReader(deps.clock)
      this.fetchMany = (refs, query) => this.#fetchMany(refs, query)
    }
  }

  async fetch(ref: BlobRef, range: FetchRange): Promise<AsyncIterable<Uint8Array> | undefined> {
    for (const layout of this.#layouts) {
      const path = `${this.#base}${layout(ref.digest)}`
      const bytes = await this.#fetchPath(path, ref, range)
      if (bytes === undefined) continue
      this.#layouts = [layout]
      return bytes
    }
    return undefined
  }

  async fetchWhole(
    digest: Digest,
    { signal }: { readonly signal: AbortSignal },
  ): Promise<WholeBlobResponse | undefined> {
    for (const layout of this.#layouts) {
      const path = `${this.#base}${layout(digest)}`
      const response = await this.#getInTime({ method: 'GET', path }, signal)
      const sizeBytes = sizeIn(response)
      if (sizeBytes !== undefined) {
        this.#layouts = [layout]
        // HTTP's framing already ensures that the body has this length.
        return { sizeBytes, body: this.#guard(response.body, signal, sizeBytes) }
      }
      discard(response)
      if (isAbsent(response)) continue
      // A server that compresses or streams its response, or cannot send it now, may still tell the size for HEAD.
      const toldBytes = await this.sizeOf(digest, { signal })
      return toldBytes === undefined ? undefined : { sizeBytes: toldBytes }
    }
    return undefined
  }

  async chunkList(
    digest: Digest,
    { signal }: { readonly signal: AbortSignal },
  ): Promise<ChunkList | undefined> {
    for (const layout of this.#layouts) {
      const path = `${this.#base}${layout(digest)}.chunks`
      const response = await this.#request(
        { method: 'GET', path, limitMs: CHUNK_LIST_TIMEOUT_MS },
        signal,
      )
      if (response.statusCode !== 200) {
        discard(response)
        continue
      }
      const body = decodeContentEncoding(response.body, encodingOf(response))
      const bytes = await this.#collect(body, signal, OBJECT_BYTES_MAX)
      return parseReceivedChunkList(digest, bytes)
    }
    return undefined
  }

  async complain(digest: Digest): Promise<void> {
    // Stop using presigned URLs: the peer detects corruption in its bucket only by reading the blob itself.
    this.#direct?.avoid()
    const path = `${this.#base}${this.#layouts[0]?.(digest)}`
    const headers = { 'cache-control': 'no-cache' }
    try {
      discard(await this.#request({ method: 'HEAD', path, headers }, new AbortController().signal))
    } catch {
      // Best effort: the source is banned anyway, and eventually rehashes its blobs itself.
    }
  }

  async sizeOf(digest: Digest, { signal, isWholeTree }: SizeOptions): Promise<number | undefined> {
    const headers: Record<string, string> = isWholeTree === true ? { [WHOLE_TREE_HEADER]: '1' } : {}
    for (const layout of this.#layouts) {
      const path = `${this.#base}${layout(digest)}`
      const response = await this.#request({ method: 'HEAD', path, headers }, signal)
      discard(response)
      const sizeBytes = sizeIn(response)
      if (sizeBytes !== undefined) return sizeBytes
      // A server that fails has not said that it lacks the blob. 501 only refuses the method.
      const { statusCode } = response
      if ([401, 408, 429].includes(statusCode) || (statusCode >= 500 && statusCode !== 501))
        throw new SourceError('failed', `answered ${statusCode} for ${path}`)
    }
    return undefined
  }

  async #fetchPath(
    path: string,
    ref: BlobRef,
    { offsetBytes, lengthBytes, signal }: FetchRange,
  ): Promise<AsyncIterable<Uint8Array> | undefined> {
    const endBytes = offsetBytes + (lengthBytes ?? ref.size - offsetBytes)
    // HTTP cannot express an empty range, so such a request only checks that the blob exists.
    const isRange = (offsetBytes > 0 || endBytes < ref.size) && offsetBytes < endBytes
    const last = endBytes < ref.size ? endBytes - 1 : ''
    const headers: Record<string, string> = isRange
      ? { range: `bytes=${offsetBytes}-${last}` }
      : { 'accept-encoding': this.#encoding }
    if (isRange && lengthBytes !== undefined && !this.#sendsRanges)
      throw new RangeUnsupportedError()
    const inviting = { ...headers, ...this.#invitation }
    let response = await this.#getInTime({ method: 'GET', path, headers: inviting }, signal)
    if (response.statusCode === PRESIGNED_RANGES_STATUS && this.#direct !== undefined) {
      const bytes = await this.#direct.open(await this.#placesIn(response, signal), signal)
      if (bytes !== undefined)
        return withExactLength(bytes, { skipBytes: 0, lengthBytes: endBytes - offsetBytes })
      response = await this.#getInTime({ method: 'GET', path, headers }, signal)
    }
    if (response.statusCode === 206 && encodingOf(response) !== undefined) {
      // A range of compressed bytes is useless. Request the whole blob and skip to the offset.
      discard(response)
      response = await this.#getInTime({ method: 'GET', path }, signal)
    }
    const { statusCode } = response
    if (isAbsent(response)) {
      discard(response)
      return undefined
    }
    let skipBytes = offsetBytes
    if (statusCode === 206) {
      const start = /^bytes (\d+)-/.exec(headerOf(response, 'content-range') ?? '')?.[1]
      if (Number(start) !== offsetBytes || !isRange) {
        discard(response)
        throw new SourceError(
          'failed',
          `answered bytes ${start ?? 'of no range'} when asked from ${offsetBytes}`,
        )
      }
      skipBytes = 0
    } else if (statusCode !== 200) {
      discard(response)
      throw new SourceError('failed', `answered ${statusCode} for ${path}`)
    } else if (isRange && lengthBytes !== undefined) {
      // The server ignores Range. Remember that, since many more range requests would follow.
      discard(response)
      this.#sendsRanges = false
      throw new RangeUnsupportedError()
    }
    const encoding = encodingOf(response)
    const length = headerOf(response, 'content-length')
    const expectedLength = endBytes - offsetBytes + skipBytes
    if (encoding === undefined && length !== undefined && Number(length) !== expectedLength) {
      discard(response)
      throw new SourceError('failed', `announced ${length} bytes of ${expectedLength}`)
    }
    const body = decodeContentEncoding(response.body, encoding)
    return withExactLength(this.#guard(body, signal, ref.size), {
      skipBytes,
      lengthBytes: endBytes - offsetBytes,
    })
  }

  async *#fetchMany(
    refs: readonly BlobRef[],
    { signal, bases }: BatchFetchOptions,
  ): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < refs.length; at += BATCH_ITEMS_MAX) {
      const wanted = new Map(refs.slice(at, at + BATCH_ITEMS_MAX).map((ref) => [ref.digest, ref]))
      const ask = (more: Readonly<Record<string, string>>): Promise<Dispatcher.ResponseData> =>
        this.#request(
          {
            method: 'POST',
            path: `${this.#base}/cas/batch`,
            headers: {
              'content-type': 'application/cbor',
              'accept-encoding': this.#encoding,
              ...(bases && { [BASE_TREES_HEADER]: encodeBaseTrees(bases) }),
              ...more,
            },
            body: Buffer.from(encodeBatchRequest([...wanted.keys()])),
          },
          signal,
        )
      let response = await ask(this.#invitation)
      if (response.statusCode === PRESIGNED_RANGES_STATUS && this.#direct !== undefined) {
        yield* encodeBatch(
          this.#direct.batch(await this.#placesIn(response, signal), wanted, signal),
        )
        if (wanted.size === 0) continue
        response = await ask({})
      }
      if (response.statusCode !== 200) {
        discard(response)
        throw new SourceError('failed', `answered ${response.statusCode} for a batch`)
      }
      const body = decodeContentEncoding(response.body, encodingOf(response))
      yield* this.#guard(body, signal)
    }
  }

  /** The header that allows a node to respond with presigned bucket URLs. */
  get #invitation(): Readonly<Record<string, string>> {
    return this.#direct?.isWanted === true ? { [ACCEPTS_PRESIGNED_HEADER]: '1' } : {}
  }

  async #placesIn(
    { body }: Dispatcher.ResponseData,
    signal: AbortSignal,
  ): Promise<PresignedRanges> {
    const bytes = await this.#collect(body, signal, OBJECT_BYTES_MAX)
    try {
      return decodeObject(PresignedRanges, bytes, 'places in a bucket')
    } catch (error) {
      throw new SourceError('failed', messageOf(error), { cause: error })
    }
  }

  /** Sends a request, retrying after 429 as Retry-After says. Meanwhile, hedging tries other sources. */
  async #getInTime(options: HttpRequest, signal: AbortSignal): Promise<Dispatcher.ResponseData> {
    let waitedMs = 0
    for (let usualMs = BUSY_MS; ; usualMs *= 2) {
      const response = await this.#request(options, signal)
      if (response.statusCode !== 429) return response
      const toldMs = Number(headerOf(response, 'retry-after')) * 1000
      const waitMs = toldMs > 0 ? toldMs : usualMs
      waitedMs += waitMs
      if (waitedMs > BUSY_MS_MAX) return response
      discard(response)
      await sleep(this.#clock, waitMs, signal)
    }
  }

  /** Sends a request with a bearer token if needed, refreshing the token once after a 401. */
  async #request(options: HttpRequest, signal: AbortSignal): Promise<Dispatcher.ResponseData> {
    const access = this.#access
    if (access === undefined) return this.#send(options, signal)
    let why = ''
    let refused: string | undefined
    for (;;) {
      const token = await this.#token(access, {
        signal,
        why,
        ...(refused === undefined ? {} : { refused }),
      })
      const headers = { ...options.headers, authorization: `Bearer ${token}` }
      const response = await this.#send({ ...options, headers }, signal)
      if (response.statusCode !== 401) return response
      const text = Buffer.from(await this.#collect(response.body, signal, 1024))
      why = `answered 401: ${text.toString().trim()}; `
      if (refused !== undefined) throw new SourceError('failed', `${why}with a new token as well`)
      refused = token
    }
  }

  async #token(
    access: PeerTlsCredentials,
    { why = '', ...how }: Parameters<PeerTlsCredentials['token']>[0] & { readonly why?: string },
  ): Promise<string> {
    try {
      return await access.token(how)
    } catch (error) {
      how.signal.throwIfAborted()
      throw new SourceError('failed', `${why}no token for it: ${messageOf(error)}`, {
        cause: error,
      })
    }
  }

  async #send(options: HttpRequest, signal: AbortSignal): Promise<Dispatcher.ResponseData> {
    signal.throwIfAborted()
    const controller = new AbortController()
    const { limitMs = SOURCE_CONNECT_TIMEOUT_MS + STALL_TIMEOUT_MS, ...request } = options
    const headers = {
      'accept-encoding': 'identity',
      [CLIENT_VERIFIES_HEADER]: '1',
      ...options.headers,
    }
    if (this.#isClosed) throw new SourceError('failed', 'it is not used any more')
    // Not AbortSignal.any, whose weak references outlive the young generation and so cause full collections.
    const abort = (): void => controller.abort(signal.reason)
    const release = (): void => signal.removeEventListener('abort', abort)
    signal.addEventListener('abort', abort)
    try {
      this.#dispatcher ??= this.#open()
      const answer = this.#dispatcher.request({
        ...request,
        origin: this.#origin,
        headers,
        signal: controller.signal,
      })
      const response = await awaitWithTimeout(
        this.#clock,
        answer,
        limitMs,
        () => new SourceError('stalled', `did not answer for ${limitMs / 1000} s`),
      )
      // Avoid an unhandled error if the body is dropped unread. A reader still gets the error.
      response.body.on('error', () => undefined).on('close', release)
      return response
    } catch (error) {
      release()
      controller.abort()
      signal.throwIfAborted()
      if (error instanceof SourceError) throw error
      throw new SourceError('failed', messageOf(error), { cause: error })
    }
  }

  async #collect(
    body: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
    bytesMax: number,
  ): Promise<Uint8Array> {
    try {
      return await collectBytes(this.#guard(body, signal), bytesMax)
    } catch (error) {
      if (!(error instanceof MeshError)) throw error
      throw new SourceError('failed', error.message, { cause: error })
    }
  }

  /** Applies the stall rule to a body, and wraps its errors as SourceError. */
  async *#guard(
    body: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
    sizeBytes = 0,
  ): AsyncGenerator<Uint8Array> {
    try {
      yield* streamUnlessStalled(this.#clock, body, sizeBytes)
    } catch (error) {
      signal.throwIfAborted()
      if (error instanceof SourceError) throw error
      throw new SourceError('failed', messageOf(error), { cause: error })
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true
    await Promise.all([this.#dispatcher?.destroy(), this.#direct?.[Symbol.asyncDispose]()])
  }
}

type HttpRequest = Pick<Dispatcher.RequestOptions, 'method' | 'path' | 'body'> & {
  readonly headers?: Readonly<Record<string, string>>
  /** Timeout for the response headers. */
  readonly limitMs?: number
}

const flat = (digest: Digest): string => `/cas/${digest}`
const sharded = (digest: Digest): string => `/cas/sha256/${digest.slice(0, 2)}/${digest}`

function headerOf(response: Dispatcher.ResponseData, name: string): string | undefined {
  const value = response.headers[name]
  return typeof value === 'string' ? value : value?.[0]
}

function encodingOf(response: Dispatcher.ResponseData): string | undefined {
  const encoding = headerOf(response, 'content-encoding')?.toLowerCase()
  return encoding === 'identity' ? undefined : encoding
}

const isAbsent = ({ statusCode }: Dispatcher.ResponseData): boolean =>
  statusCode === 404 || statusCode === 403 || statusCode === 410

/** Returns the blob's size, if the response is the whole blob as it is and has a length. */
function sizeIn(response: Dispatcher.ResponseData): number | undefined {
  const length = headerOf(response, 'content-length')
  const isPlain = response.statusCode === 200 && encodingOf(response) === undefined
  return isPlain && length !== undefined ? Number(length) : undefined
}

/** Drains a body in the background so the connection can be reused, or closes the connection if the body is large. */
function discard(response: Dispatcher.ResponseData): void {
  response.body.dump({ limit: 64 * 1024 }).catch(() => undefined)
}
