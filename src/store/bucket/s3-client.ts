/** A `BucketClient` over the S3 API. It talks to its endpoint only, follows no redirects, and retries briefly. */
import { createHash } from 'node:crypto'
import { Readable } from 'node:stream'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { AwsV4Signer } from 'aws4fetch'
import type { Dispatcher } from 'undici'
import { idleDeadline, sleep, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { FORMAT_FOLDER } from '../../wire/caches/bucket-format.ts'
import { STALL_TIMEOUT_MS } from '../fetch/progress.ts'
import { streamUnlessStalled } from '../fetch/stall-watch.ts'
import { openAgent } from '../../io/net/external-http.ts'
import { withStallLimit } from '../stall-limit.ts'
import {
  rangeHeader,
  type ListedObject,
  type ObjectRange,
  type BucketClient,
} from './bucket-client.ts'
import { s3Error, xmlElementText } from './s3-errors.ts'

const CONNECTIONS_MAX = 32
const CONNECT_MS = 5_000
/** Idle timeout for requests that no build waits for. Reads use STALL_TIMEOUT_MS. */
const BACKGROUND_MS = 30_000
/** Delays before the two retries. Short, since a build may be waiting; background uploads have their own backoff. */
const RETRY_MS = [50, 250]
const ANSWER_BYTES_MAX = 4 * 1024 * 1024
const SLICE_BYTES = 256 * 1024
const PAGE_KEYS = 1_000
const PRESIGNED_S = 900

export interface S3Credentials {
  readonly accessKeyId: string
  readonly secretAccessKey: string
  readonly sessionToken?: string
}

export interface S3Location {
  readonly url: string
  /** The URL of the bucket itself, with a slash at its end. */
  readonly base: string
  /** Prefix of all object keys: empty, or ending in a slash. Needs no escaping in URLs and XML. */
  readonly prefix: string
  readonly region: string
}

interface S3Deps {
  readonly clock: Clock
  /** Called for each request, so that credentials can be replaced. Throws MESH0511. */
  readonly credentials: () => Promise<S3Credentials>
}

interface S3Request {
  readonly method: 'GET' | 'PUT' | 'DELETE'
  readonly url: URL
  readonly headers?: Record<string, string>
  readonly buffers?: readonly Uint8Array[]
  readonly silentMs: number
}

export class S3Client implements BucketClient, AsyncDisposable {
  readonly url: string
  requestCount = 0
  readonly #deps: S3Deps
  readonly #place: S3Location
  readonly #folder: string
  readonly #agent: Dispatcher

  constructor(deps: S3Deps, place: S3Location) {
    this.url = place.url
    this.#deps = deps
    this.#place = place
    this.#folder = place.prefix + FORMAT_FOLDER
    this.#agent = openAgent(place.base, { connections: CONNECTIONS_MAX, connectMs: CONNECT_MS })
  }

  async *list(signal: AbortSignal, pageKeys = PAGE_KEYS): AsyncGenerator<ListedObject> {
    for (let token: string | undefined; ;) {
      const url = new URL(this.#place.base)
      url.searchParams.set('list-type', '2')
      url.searchParams.set('prefix', this.#folder)
      url.searchParams.set('max-keys', String(pageKeys))
      if (token !== undefined) url.searchParams.set('continuation-token', token)
      const page = await this.#call({ method: 'GET', url, silentMs: BACKGROUND_MS }, signal)
      const isCut = xmlElementText(page, 'IsTruncated') === 'true'
      const next = xmlElementText(page, 'NextContinuationToken')
      // A truncated listing mistaken for a complete one would hide holds from the collector.
      if (!page.includes('</ListBucketResult>') || (isCut && (!next || next === token)))
        throw this.#unavailable('its answer is no complete S3 listing; check --bucket-endpoint')
      for (const [contents] of page.matchAll(/<Contents>[^]*?<\/Contents>/g)) {
        const key = xmlElementText(contents, 'Key') ?? ''
        const sizeBytes = Number(xmlElementText(contents, 'Size'))
        if (key.startsWith(this.#folder) && Number.isSafeInteger(sizeBytes) && sizeBytes >= 0)
          yield { key: key.slice(this.#folder.length), sizeBytes }
      }
      if (!isCut) return
      token = next
    }
  }

  async put(key: string, buffers: readonly Uint8Array[], signal: AbortSignal): Promise<void> {
    // MD5 is the one checksum that all servers verify.
    const md5 = createHash('md5')
    let sizeBytes = 0
    for (const slice of slicesOf(buffers)) {
      md5.update(slice)
      sizeBytes += slice.byteLength
      await nextTurn()
    }
    const headers = { 'content-length': String(sizeBytes), 'content-md5': md5.digest('base64') }
    const url = this.#urlOf(key)
    await this.#call({ method: 'PUT', url, headers, buffers, silentMs: BACKGROUND_MS }, signal)
  }

  async delete(key: string, signal: AbortSignal): Promise<void> {
    await this.#call({ method: 'DELETE', url: this.#urlOf(key), silentMs: BACKGROUND_MS }, signal)
  }

  async read(
    range: ObjectRange,
    signal: AbortSignal,
  ): Promise<AsyncIterable<Uint8Array> | undefined> {
    const body = await this.#retried(() => this.#readOnce(range, signal), signal)
    return body && this.#resumed(body, range, signal)
  }

  /** Resumes a download after an interruption, which is safe because objects are immutable. */
  async *#resumed(
    first: AsyncIterable<Uint8Array>,
    range: ObjectRange,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const { clock } = this.#deps
    const rest = { ...range }
    for (let body = first, failureCount = 0; ; failureCount++) {
      let sinceMs = clock.nowMs()
      try {
        for await (const bytes of body) {
          rest.offsetBytes += bytes.byteLength
          rest.lengthBytes -= bytes.byteLength
          yield bytes
          sinceMs = clock.nowMs()
        }
        return
      } catch (error) {
        if (rest.lengthBytes === 0) return
        await this.#pauseOrThrow(error, { failureCount, sinceMs }, signal)
        const next = await this.#retried(() => this.#readOnce(rest, signal), signal)
        if (next === undefined) throw error
        body = next
      }
    }
  }

  async #retried<T>(request: () => Promise<T>, signal: AbortSignal): Promise<T> {
    const sinceMs = this.#deps.clock.nowMs()
    for (let failureCount = 0; ; failureCount++)
      try {
        return await request()
      } catch (error) {
        await this.#pauseOrThrow(error, { failureCount, sinceMs }, signal)
      }
  }

  /** Waits before a retry, or throws. A request that failed slowly is not retried. */
  async #pauseOrThrow(
    error: unknown,
    { failureCount, sinceMs }: { readonly failureCount: number; readonly sinceMs: number },
    signal: AbortSignal,
  ): Promise<void> {
    const { clock } = this.#deps
    const pauseMs = RETRY_MS[failureCount]
    const isSlow = clock.nowMs() - sinceMs >= STALL_TIMEOUT_MS / 2
    if (pauseMs === undefined || isSlow || !hasCode(error, 'MESH0510')) throw error
    await sleep(clock, pauseMs, signal)
  }

  async #readOnce(
    range: ObjectRange,
    signal: AbortSignal,
  ): Promise<AsyncIterable<Uint8Array> | undefined> {
    const request: S3Request = {
      method: 'GET',
      url: this.#urlOf(range.key),
      headers: { range: rangeHeader(range) },
      silentMs: STALL_TIMEOUT_MS,
    }
    const response = await this.#send(request, signal)
    const { statusCode } = response
    const body = this.#guard(response.body, request, signal)
    if (statusCode === 206 || (statusCode === 200 && range.offsetBytes === 0))
      return firstBytes(body, range.lengthBytes)
    const answer = await this.#textOf(body)
    if (statusCode === 416) return Readable.from([])
    // Check the error code, since a missing bucket also gives a 404.
    if (statusCode === 404 && xmlElementText(answer, 'Code') === 'NoSuchKey') return undefined
    throw s3Error(this.#place, { method: 'GET', statusCode, answer })
  }

  async presign(range: ObjectRange): Promise<string> {
    const url = this.#urlOf(range.key)
    url.searchParams.set('X-Amz-Expires', String(PRESIGNED_S))
    const headers = { range: rangeHeader(range) }
    const signing = await this.#signing()
    const options = { ...signing, url: url.href, headers, signQuery: true, allHeaders: true }
    return (await new AwsV4Signer(options).sign()).url.href
  }

  #urlOf(key: string): URL {
    return new URL(this.#place.base + this.#folder + key)
  }

  async #signing(): Promise<S3Credentials & Record<'service' | 'region' | 'datetime', string>> {
    const { clock, credentials } = this.#deps
    const datetime = new Date(clock.wallMs()).toISOString().replaceAll(/[:-]|\.\d+/g, '')
    return { ...(await credentials()), service: 's3', region: this.#place.region, datetime }
  }

  /** Sends a request with retries and returns the response body. */
  #call(request: S3Request, signal: AbortSignal): Promise<string> {
    return this.#retried(async () => {
      const { statusCode, body } = await this.#send(request, signal)
      const answer = await this.#textOf(this.#guard(body, request, signal))
      if (statusCode >= 200 && statusCode < 300) return answer
      throw s3Error(this.#place, { method: request.method, statusCode, answer })
    }, signal)
  }

  async #send(request: S3Request, signal: AbortSignal): Promise<Dispatcher.ResponseData> {
    const { method, url, headers = {}, buffers, silentMs } = request
    const options = { ...(await this.#signing()), method, url: url.href, headers }
    const signed = await new AwsV4Signer(options).sign()
    const silent = (): Error => new Error(`no answer for ${silentMs / 1000} s`)
    using limit = idleDeadline(this.#deps.clock, silentMs, silent, signal)
    function* body(): Generator<Uint8Array> {
      for (const slice of slicesOf(buffers ?? [])) {
        limit.heard()
        yield slice
      }
    }
    this.requestCount += 1
    try {
      const response = await this.#agent.request({
        origin: url.origin,
        path: url.pathname + url.search,
        method,
        headers: Object.fromEntries(signed.headers),
        body: buffers?.length ? Readable.from(body(), { objectMode: false }) : null,
        signal: limit.signal,
      })
      // Avoid an unhandled error if the body is dropped unread. A reader still gets the error.
      response.body.on('error', () => undefined)
      return response
    } catch (error) {
      signal.throwIfAborted()
      throw this.#unavailable(`${method} failed: ${messageOf(error)}`)
    }
  }

  async *#guard(
    body: Readable,
    { method, headers, silentMs }: S3Request,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const silent = (): Error => new Error(`no data for ${silentMs / 1000} s`)
    try {
      const isDownload = headers?.['range'] !== undefined
      yield* isDownload
        ? streamUnlessStalled(this.#deps.clock, body)
        : withStallLimit<Uint8Array>(this.#deps.clock, body, silentMs, silent)
    } catch (error) {
      signal.throwIfAborted()
      throw this.#unavailable(`${method} failed: ${messageOf(error)}`)
    } finally {
      body.destroy()
    }
  }

  async #textOf(body: AsyncIterable<Uint8Array>): Promise<string> {
    const bytes = await collectBytes(firstBytes(body, ANSWER_BYTES_MAX), ANSWER_BYTES_MAX)
    return Buffer.from(bytes).toString()
  }

  #unavailable(reason: string): MeshError {
    const { origin } = new URL(this.#place.base)
    return new MeshError('MESH0510', `${this.url} at ${origin} is unavailable: ${reason}`)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#agent.destroy()
  }
}

/** Regroups the parts into slices of about SLICE_BYTES. */
function* slicesOf(buffers: readonly Uint8Array[]): Generator<Uint8Array> {
  let small: Uint8Array[] = []
  let smallBytes = 0
  for (const buffer of buffers)
    for (let at = 0; at < buffer.byteLength; at += SLICE_BYTES) {
      const slice = buffer.subarray(at, at + SLICE_BYTES)
      small.push(slice)
      smallBytes += slice.byteLength
      if (smallBytes < SLICE_BYTES) continue
      yield small.length === 1 ? slice : Buffer.concat(small)
      small = []
      smallBytes = 0
    }
  if (smallBytes > 0) yield Buffer.concat(small)
}

async function* firstBytes(
  source: AsyncIterable<Uint8Array>,
  bytesMax: number,
): AsyncGenerator<Uint8Array> {
  let leftBytes = bytesMax
  for await (const bytes of source) {
    if (leftBytes > 0) yield bytes.subarray(0, leftBytes)
    leftBytes -= bytes.byteLength
    if (leftBytes < 0) return
  }
}
