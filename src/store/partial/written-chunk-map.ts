/**
 * The map file of a partial blob: which chunks of which chunk list were written.
 *
 * It is written in batches and never synced, so the chunks are verified again after a restart.
 */
import { readFile, rename, writeFile } from 'node:fs/promises'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock, Timer } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { CHUNKED_BYTES_MAX, CHUNKS_MAX } from '../../wire/blobs/chunk-list.ts'
import { DigestBytes } from '../../wire/core/digest.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** A crash loses at most the chunks of the last second or 16 MiB, whichever is more. */
const STALE_MS_MAX = 1_000
const STALE_BYTES_MAX = 16 * 1024 * 1024

const WrittenChunkMap = z.object({
  v: z.literal(1),
  /** sha256 of the encoded chunk list. */
  list: DigestBytes,
  heldBytes: z.int().min(0).max(CHUNKED_BYTES_MAX),
  usedAtWallMs: z.int(),
  /** Bit n, lowest first in each byte: chunk n was written. */
  bits: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= Math.ceil(CHUNKS_MAX / 8)),
})
export type WrittenChunkMap = z.infer<typeof WrittenChunkMap>

/** Reads the record of which chunks were written; undefined if the file is missing or corrupt. */
export async function readWrittenChunkMap(path: string): Promise<WrittenChunkMap | undefined> {
  try {
    return decodeObject(WrittenChunkMap, await readFile(path), path)
  } catch (error) {
    if (hasCode(error, 'ENOENT') || error instanceof MeshError) return undefined
    throw error
  }
}

export class ChunkMapWriter {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #path: string
  readonly #current: () => WrittenChunkMap
  #staleBytes = 0
  #timer: Timer | undefined
  readonly #writes = new SerialQueue()

  constructor(
    deps: { readonly clock: Clock; readonly log: Logger },
    options: { readonly path: string; readonly current: () => WrittenChunkMap },
  ) {
    this.#clock = deps.clock
    this.#log = deps.log
    this.#path = options.path
    this.#current = options.current
  }

  /** Schedules saving the bitmap of written chunks, after `byteCount` new bytes of data. */
  touch(byteCount: number): void {
    this.#staleBytes += byteCount
    if (this.#staleBytes >= STALE_BYTES_MAX) this.#writeLater()
    else this.#timer ??= this.#clock.setTimer(STALE_MS_MAX, () => this.#writeLater())
  }

  #writeLater(): void {
    // A failure, e.g. on a full disk, only means that chunks are refetched after a restart.
    this.write().catch((error: unknown) =>
      this.#log.warn({ err: error, path: this.#path }, 'map of a partial blob was not written'),
    )
  }

  write(): Promise<void> {
    this.#timer?.cancel()
    this.#timer = undefined
    this.#staleBytes = 0
    return this.#writes.run(() => this.#write())
  }

  async #write(): Promise<void> {
    const temporary = `${this.#path}.new`
    await writeFile(temporary, encodeObject(WrittenChunkMap, this.#current()))
    await rename(temporary, this.#path)
  }

  /** Cancels the scheduled write and waits for any running one. */
  async stop(): Promise<void> {
    this.#timer?.cancel()
    this.#timer = undefined
    await this.#writes.settled()
  }
}
