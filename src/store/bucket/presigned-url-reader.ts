/** Reads from a bucket through URLs presigned by a store node. After a failure, reads go through that node for a while. */
import { addAbortSignal, type Readable } from 'node:stream'
import type { Dispatcher } from 'undici'
import type { Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { concatBytes } from '../../io/async/collect-bytes.ts'
import type { PresignedRanges } from '../../wire/blobs/bucket.ts'
import { sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { SOURCE_CONNECT_TIMEOUT_MS, SourceError } from '../blob-source.ts'
import { withExactLength } from '../http-body.ts'
import { openAgent } from '../../io/net/external-http.ts'
import { awaitWithTimeout } from '../stall-limit.ts'
import { rangeHeader } from './bucket-client.ts'
import { STALL_TIMEOUT_MS } from '../fetch/progress.ts'
import { streamUnlessStalled } from '../fetch/stall-watch.ts'

const AVOID_MS = 5 * 60_000
const CONNECTIONS_MAX = 8

type Range = PresignedRanges['ranges'][number]

export class PresignedUrlReader implements AsyncDisposable {
  readonly #clock: Clock
  #agent: Dispatcher | undefined
  #avoidedUntilMs = -Infinity

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get isWanted(): boolean {
    return this.#clock.nowMs() >= this.#avoidedUntilMs
  }

  avoid(): void {
    this.#avoidedUntilMs = this.#clock.nowMs() + AVOID_MS
  }

  /** Streams all ranges. Returns undefined if the first is unreadable; later failures throw SourceError. */
  async open(
    { ranges }: PresignedRanges,
    signal: AbortSignal,
  ): Promise<AsyncIterable<Uint8Array> | undefined> {
    const [first, ...others] = ranges
    try {
      return first && this.#all(await this.#get(first, signal), others, signal)
    } catch {
      signal.throwIfAborted()
      this.avoid()
      return undefined
    }
  }

  async *#all(
    first: AsyncIterable<Uint8Array>,
    others: readonly Range[],
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    try {
      yield* first
      for (const range of others) yield* await this.#get(range, signal)
    } catch (error) {
      signal.throwIfAborted()
      this.avoid()
      throw new SourceError('failed', `its bucket failed: ${messageOf(error)}`, { cause: error })
    }
  }

  /** Yields the verified blobs of a batch and removes them from `wanted`. Stops at the first failure. */
  async *batch(
    { ranges }: PresignedRanges,
    wanted: Map<Digest, BlobRef>,
    signal: AbortSignal,
  ): AsyncGenerator<{ readonly ref: BlobRef; readonly bytes: Uint8Array }> {
    try {
      for (const range of ranges) {
        const refs = range.blobs.flatMap((digest) => wanted.get(digest) ?? [])
        for await (const blob of cut(await this.#get(range, signal), refs)) {
          if (sha256(blob.bytes) !== blob.ref.digest) return this.avoid()
          wanted.delete(blob.ref.digest)
          yield blob
        }
      }
    } catch {
      signal.throwIfAborted()
      this.avoid()
    }
  }

  async #get(range: Range, signal: AbortSignal): Promise<AsyncIterable<Uint8Array>> {
    const dropped = new AbortController()
    const silent = (): Error => {
      dropped.abort()
      return new Error(`no data for ${STALL_TIMEOUT_MS / 1000} s`)
    }
    // Keep the request going even if the caller aborts: only a timeout reveals a firewall.
    const opening = awaitWithTimeout(
      this.#clock,
      this.#request(range, dropped.signal),
      STALL_TIMEOUT_MS,
      silent,
    )
    void opening.then(
      (body) => addAbortSignal(signal, body),
      () => this.avoid(),
    )
    const body = await raceWithAbort(opening, signal)
    return withExactLength(this.#read(body), { skipBytes: 0, lengthBytes: range.lengthBytes })
  }

  async *#read(body: Readable): AsyncGenerator<Uint8Array> {
    try {
      yield* streamUnlessStalled(this.#clock, body)
    } finally {
      body.destroy()
    }
  }

  async #request(range: Range, signal: AbortSignal): Promise<Readable> {
    const { origin, pathname, search } = new URL(range.url)
    this.#agent ??= openAgent(range.url, {
      connections: CONNECTIONS_MAX,
      connectMs: SOURCE_CONNECT_TIMEOUT_MS,
    })
    const headers = { range: rangeHeader(range) }
    const request = { origin, path: pathname + search, method: 'GET', headers, signal }
    const { statusCode, body } = await this.#agent.request(request)
    // Avoid an unhandled error if the body is dropped unread. A reader still gets the error.
    body.on('error', () => undefined)
    if (statusCode === 206) return body
    body.destroy()
    throw new Error(`GET got ${statusCode}`)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#agent?.destroy()
  }
}

/** Splits a stream into blobs with the sizes in `refs`. Throws on excess bytes. */
async function* cut(
  source: AsyncIterable<Uint8Array>,
  refs: readonly BlobRef[],
): AsyncGenerator<{ readonly ref: BlobRef; readonly bytes: Uint8Array }> {
  let at = 0
  let slices: Uint8Array[] = []
  let slicedBytes = 0
  for await (let bytes of source)
    while (bytes.byteLength > 0) {
      const ref = refs[at]
      if (ref === undefined) throw new Error('the range is longer than its blobs')
      const slice = bytes.subarray(0, ref.size - slicedBytes)
      bytes = bytes.subarray(slice.byteLength)
      slices.push(slice)
      slicedBytes += slice.byteLength
      if (slicedBytes < ref.size) continue
      yield { ref, bytes: concatBytes(slices, slicedBytes) }
      at += 1
      slices = []
      slicedBytes = 0
    }
}
