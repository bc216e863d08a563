/** An archive on its way into the store. Readers follow its temporary file at their own speed, and never slow the writer. */
import { closeSync, openSync, rmSync } from 'node:fs'
import { MeshError } from '../../base/errors.ts'
import { scratchBuffer } from '../../base/scratch-buffer.ts'
import type { HashedStream } from '../../files/threads/archive-jobs.ts'
import { PIECE_BYTES, writeAllAt } from '../../io/fs/file-io.ts'
import type { ChunkConsumer } from '../../nix/archives/nar.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'
import { wrapDiskFullError } from '../../store/disk.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { readFully } from '../../store/fs/file-reads.ts'
import { handled } from './archive-threads.ts'

/** Readers get the last bytes of an archive only after it has been verified. A smaller archive is held back whole. */
export const HELD_BYTES = 128 * 1024

interface Deps {
  readonly store: Pick<FsBlobStore, 'reserve' | 'adopt' | 'optionalShare'>
  readonly chunks: Pick<ChunkIndex, 'skip'>
}

export interface SpoolSource {
  /** The disk space that is reserved before the first byte. */
  readonly expectedBytes: number
  /** The part of the optional share that is taken before the first byte, so that the archive does not fail later. */
  readonly allowedBytes: number
  /** Writes the archive, without overlapping calls, and resolves only if it is right. */
  readonly fill: (write: ChunkConsumer) => Promise<HashedStream>
  /** Decides about the finished file, and calls `store` to keep it. */
  readonly finish: (file: HashedStream, store: () => Promise<void>) => Promise<void> | void
}

export class ArchiveSpool {
  /** Rejects with the error of the source, or with MESH0503. */
  readonly done: Promise<HashedStream>
  /** Whether the archive has no part of the optional share in advance, and may fail for that at any byte. */
  readonly isTentative: boolean
  readonly #path: string
  readonly #fd: number
  #userCount = 1
  #writtenBytes = 0
  #isEnded = false
  #progress = Promise.withResolvers<void>()

  /** `path` is a new file on the store's file system. Throws MESH0503. */
  constructor(deps: Deps, path: string, source: SpoolSource) {
    this.#path = path
    this.isTentative = source.allowedBytes === 0
    try {
      this.#fd = openSync(path, 'wx+', 0o600)
    } catch (error) {
      throw wrapDiskFullError(error, path)
    }
    this.done = handled(this.#write(deps, source))
  }

  async #write(
    { store, chunks }: Deps,
    { expectedBytes, allowedBytes, fill, finish }: SpoolSource,
  ): Promise<HashedStream> {
    try {
      using allowance = store.optionalShare.open()
      allowance.growTo(allowedBytes)
      using reservations = new DisposableStack()
      reservations.use(await store.reserve(expectedBytes))
      let reservedBytes = expectedBytes
      const file = await fill(async (bytes) => {
        const endBytes = this.#writtenBytes + bytes.byteLength
        allowance.growTo(endBytes)
        if (endBytes > reservedBytes) {
          // Larger steps make fewer reservations, but a small archive must not evict more than twice its size.
          const moreBytes = Math.max(endBytes - reservedBytes, Math.min(reservedBytes, PIECE_BYTES))
          reservations.use(await store.reserve(moreBytes))
          reservedBytes += moreBytes
        }
        await writeAllAt(this.#fd, [bytes], this.#writtenBytes)
        this.#writtenBytes += bytes.byteLength
        this.#wake()
      })
      await finish(file, async () => {
        // Compressed bytes share no chunks with other blobs.
        using _ = chunks.skip(file.digest)
        const adopting = store.adopt(this.#path, { digest: file.digest, size: file.size })
        reservations.dispose()
        await adopting
      })
      return file
    } catch (error) {
      throw wrapDiskFullError(error, this.#path)
    } finally {
      this.#isEnded = true
      this.#wake()
      this.#release()
      rmSync(this.#path, { force: true })
    }
  }

  #wake(): void {
    this.#progress.resolve()
    this.#progress = Promise.withResolvers()
  }

  #release(): void {
    if (--this.#userCount === 0) closeSync(this.#fd)
  }

  get isEnded(): boolean {
    return this.#isEnded
  }

  /** Passes the whole archive to `take`, or throws as `done` does. It must be called before `isEnded`. */
  async follow(take: ChunkConsumer): Promise<void> {
    if (this.#userCount === 0) throw new Error('the spool has ended')
    this.#userCount += 1
    try {
      using scratch = scratchBuffer(PIECE_BYTES)
      for (let at = 0; ;) {
        const isEnded = this.#isEnded
        const endBytes = isEnded ? (await this.done).size : this.#writtenBytes - HELD_BYTES
        if (at < endBytes) {
          const piece = scratch.bytes.subarray(0, endBytes - at)
          if (!(await readFully(this.#fd, piece, at)))
            throw new MeshError('MESH0502', `${this.#path} cannot be read at byte ${at}`)
          at += piece.byteLength
          await take(piece)
        } else if (isEnded) return
        else await this.#progress.promise
      }
    } finally {
      this.#release()
    }
  }
}
