/** The half of a bulk connection that receives chunks. A chunk reaches its file only after its digest has matched. */
import { hash } from 'node:crypto'
import { writeSync } from 'node:fs'
import { messageOf } from '../../base/errors.ts'
import type { Chunk } from '../../wire/blobs/chunk-list.ts'
import type { ChunkRequest, ConnectionEvent, BulkDownloadOutcome } from './messages.ts'

/** Maximum number of buffers pooled for reuse, across all connections. */
const SPARE_MAX = 16
const spare: Buffer[] = []

interface Download extends ChunkRequest {
  buffer: Buffer | undefined
  /** Index of the chunk being received; `filled` counts its bytes so far. */
  at: number
  filled: number
  unreported: { byteCount: number; chunkCount: number }
}

export class ChunkReceiver {
  readonly #emit: (event: ConnectionEvent) => void
  readonly #downloads = new Map<number, Download>()
  /** The request that last got data since the previous report, even if it has ended. */
  #served: number | undefined

  constructor(emit: (event: ConnectionEvent) => void) {
    this.#emit = emit
  }

  get isBusy(): boolean {
    return this.#downloads.size > 0
  }

  add(request: number, wanted: ChunkRequest): void {
    const unreported = { byteCount: 0, chunkCount: 0 }
    this.#downloads.set(request, { ...wanted, buffer: undefined, at: 0, filled: 0, unreported })
  }

  /** Handles incoming bytes of a request; ignores them if the request has ended. */
  take(request: number, bytes: Buffer): void {
    if (bytes.byteLength > 0) this.#served = request
    const download = this.#downloads.get(request)
    if (download === undefined) return
    download.unreported.byteCount += bytes.byteLength
    let end: BulkDownloadOutcome | undefined
    try {
      end = fill(download, bytes)
    } catch (error) {
      const code = error instanceof Error && 'code' in error ? error.code : undefined
      end = { kind: 'disk', message: messageOf(error), code }
    }
    if (end !== undefined) this.end(request, end)
  }

  end(request: number, end: BulkDownloadOutcome): void {
    const download = this.#downloads.get(request)
    if (download === undefined) return
    this.#downloads.delete(request)
    if (download.buffer !== undefined && spare.length < SPARE_MAX) spare.push(download.buffer)
    this.#report(request, download, end)
  }

  /** Reports on all requests. `receiving` is the one whose data frame has partly arrived. */
  reportAll(receiving: number | undefined): void {
    this.#served ??= receiving
    for (const [request, download] of this.#downloads) this.#report(request, download, undefined)
    this.#served = undefined
  }

  close(message: string): void {
    for (const request of this.#downloads.keys()) this.end(request, { kind: 'failed', message })
  }

  #report(request: number, download: Download, end: BulkDownloadOutcome | undefined): void {
    // The peer serves requests in the order of their numbers, which wrap around, and skips those that it still checks.
    const isQueued = this.#served !== undefined && (request - this.#served) >>> 0 < 2 ** 31
    const isAdvancing = download.unreported.byteCount > 0 || (isQueued && end === undefined)
    this.#emit({ type: 'progress', request, end, isAdvancing, ...download.unreported })
    download.unreported = { byteCount: 0, chunkCount: 0 }
  }
}

/** Buffers bytes and writes each complete chunk. Returns undefined until the request ends. Throws disk errors. */
function fill(download: Download, bytes: Buffer): BulkDownloadOutcome | undefined {
  const { chunks, file } = download
  for (let from = 0; from < bytes.byteLength;) {
    const chunk = chunks[download.at]
    if (chunk === undefined) return { kind: 'wrong', message: 'sent more than was requested' }
    const content = spaceFor(download, chunk)
    const count = bytes.copy(content, download.filled, from)
    from += count
    if ((download.filled += count) < chunk.length) break
    if (hash('sha256', content) !== chunk.digest)
      return {
        kind: 'wrong',
        message: `the chunk at byte ${chunk.offset} does not match its digest`,
      }
    for (let done = 0; done < chunk.length;)
      done += writeSync(file, content, done, chunk.length - done, chunk.offset + done)
    download.at += 1
    download.filled = 0
    download.unreported.chunkCount += 1
  }
  return download.at === chunks.length ? { kind: 'done' } : undefined
}

function spaceFor(download: Download, { length }: Chunk): Buffer {
  const buffer = download.buffer ?? spare.pop()
  const fits = buffer !== undefined && buffer.byteLength >= length
  download.buffer = fits ? buffer : Buffer.allocUnsafeSlow(2 ** Math.ceil(Math.log2(length)))
  return download.buffer.subarray(0, length)
}
