/** Moves the chunks of a request into a partial blob: over a bulk connection, or as a byte range of any source. */
import { SourceError, type BlobSource } from '../blob-source.ts'
import type { BulkConnection } from '../bulk/bulk-connection.ts'
import { WeightedSemaphore } from '../weighted-semaphore.ts'
import type { PartialBlob } from '../partial/partial-blobs.ts'
import type { ChunkRequestOutcome, ChunkRun } from '../swarm/picker.ts'
import type { Swarm } from '../swarm/swarm.ts'
import { ChunkStreamSplitter } from './chunk-stream-splitter.ts'
import type { Download } from './download.ts'
import { activityOf, type SourceActivity } from './progress.ts'

/** Maximum number of chunks being verified and written concurrently. */
const WRITES_MAX = 8

export interface ChunkTransfer extends ChunkRun {
  /** The supplier's name in the swarm. */
  readonly to: string
  readonly signal: AbortSignal
  readonly onActivity: (activity: SourceActivity) => void
}

export class ChunkTransfers {
  readonly #download: Download
  readonly #swarm: Swarm
  readonly #partial: PartialBlob
  readonly #writeRoom = new WeightedSemaphore({ bytesMax: WRITES_MAX })
  readonly #splitter: ChunkStreamSplitter
  /** The sender of each chunk being written. */
  readonly #writing = new Map<number, string>()

  constructor(download: Download, swarm: Swarm, partial: PartialBlob) {
    this.#download = download
    this.#swarm = swarm
    this.#partial = partial
    this.#splitter = new ChunkStreamSplitter(download, partial.list.chunks)
  }

  /** Tells the swarm of each completed chunk until disposal. Writing one chunk also completes its duplicates. */
  reportChunks(): Disposable {
    const { core } = this.#swarm
    return this.#partial.onChunk((chunk) => {
      if (!core.have.has(chunk)) core.got(chunk, this.#writing.get(chunk) ?? '')
    })
  }

  async overBulk(
    bulk: BulkConnection,
    source: BlobSource,
    transfer: ChunkTransfer,
  ): Promise<ChunkRequestOutcome> {
    const { to, first, count, signal, onActivity } = transfer
    let next = first
    const end = await this.#partial.receive(bulk, {
      first,
      count,
      signal,
      onProgress: ({ byteCount, chunkCount, isAdvancing }) => {
        this.#download.noteBytes(source, byteCount)
        onActivity(isAdvancing ? 'data' : 'keep-alive')
        for (const last = next + chunkCount; next < last; next++) this.#swarm.core.got(next, to)
        if (chunkCount > 0 && next < first + count) this.#swarm.step()
      },
    })
    // After a failure, the peer link opens another bulk connection or transfers the bytes itself.
    if (end.kind === 'failed' && !signal.aborted) return this.asRange(source, transfer)
    if ('message' in end)
      throw new SourceError(end.kind === 'wrong' ? 'wrong' : 'failed', end.message)
    return end.kind
  }

  async asRange(source: BlobSource, transfer: ChunkTransfer): Promise<ChunkRequestOutcome> {
    const { to, first, count, signal, onActivity } = transfer
    const { chunks } = this.#partial.list
    const last = chunks[first + count - 1]
    let chunk = first
    while (chunk < first + count - 1 && this.#partial.has(chunk)) chunk++
    const offsetBytes = chunks[chunk]?.offset
    if (last === undefined || offsetBytes === undefined) return 'done'
    const lengthBytes = last.offset + last.length - offsetBytes
    const bytes = await source.fetch(this.#partial.ref, {
      offsetBytes,
      lengthBytes,
      signal,
      onActivity,
    })
    if (bytes === undefined) return 'refused'
    const onPiece = (byteCount: number, waitedMs: number): void => {
      this.#download.health.noteBytes(source, byteCount, waitedMs)
      this.#download.noteBytes(source, byteCount)
      onActivity(activityOf(byteCount))
    }
    chunk += await this.#writeAll(this.#splitter.cut(bytes, chunk, onPiece), to, signal)
    if (chunk < first + count) throw new SourceError('failed', `ended in chunk ${chunk}`)
    return 'done'
  }

  /** Writes a stream that starts at the chunk `first` and belongs to no single supplier. */
  async fromStream(
    bytes: AsyncIterable<Uint8Array>,
    { first, signal, onActivity }: Omit<ChunkTransfer, 'to' | 'count'>,
  ): Promise<void> {
    const onPiece = (byteCount: number): void => onActivity(activityOf(byteCount))
    await this.#writeAll(this.#splitter.cut(bytes, first, onPiece), '', signal)
  }

  /** Verifies and writes chunks concurrently with the download. Returns their number. */
  async #writeAll(
    chunks: AsyncIterable<[number, Buffer]>,
    from: string,
    signal: AbortSignal,
  ): Promise<number> {
    const writes: Promise<void>[] = []
    try {
      for await (const [chunk, content] of chunks) {
        await this.#writeRoom.acquire(1, signal)
        const write = this.#write(chunk, content, from, signal)
        write.catch(() => undefined) // Avoid an unhandled rejection; the write is awaited below.
        writes.push(write)
      }
    } catch (error) {
      // Prefer a bad-chunk error over the transfer's error.
      await Promise.allSettled(writes)
      await Promise.all(writes)
      throw error
    }
    await Promise.all(writes)
    return writes.length
  }

  /** Writes a chunk, then releases its permit and buffer. */
  async #write(chunk: number, bytes: Buffer, from: string, signal: AbortSignal): Promise<void> {
    try {
      if (this.#partial.has(chunk)) return
      this.#writing.set(chunk, from)
      const isRight = await this.#partial.write(chunk, bytes)
      signal.throwIfAborted()
      if (!isRight)
        throw new SourceError('wrong', `chunk ${chunk} has other bytes than its name says`)
    } finally {
      this.#writing.delete(chunk)
      this.#writeRoom.release(1)
      this.#splitter.giveBack(bytes)
    }
    this.#swarm.core.got(chunk, from)
    this.#swarm.step()
  }
}
