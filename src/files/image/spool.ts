/** Buffers an image's file contents in one temporary file until they are uploaded. */
import { closeSync, mkdtempSync, openSync, rmdirSync, unlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { readAt, writeAllAt, PIECE_BYTES } from '../../io/fs/file-io.ts'
import { Hasher } from '../../wire/core/digest.ts'
import { IMAGE_BYTES_MAX } from '../../wire/images/images.ts'
import type { IngestedBlob } from '../ingest.ts'

const WRITE_BYTES = 4 * 1024 * 1024

export interface SpoolOptions {
  /** Directory for the spool file, which is unlinked at once so that it cannot outlive the process. */
  readonly directory?: string
  /** Awaited before each write; throws to refuse it. */
  readonly admit?: (sizeBytes: number) => Promise<void>
}

/** A temporary file that buffers an image's file contents. Dispose of it after the upload. */
export class ImageSpool implements Disposable {
  readonly #file: number
  readonly #admit: SpoolOptions['admit']
  #pieces: Uint8Array[] = []
  #gatheredBytes = 0
  #writtenBytes = 0

  constructor({ directory: parent = tmpdir(), admit }: SpoolOptions = {}) {
    this.#admit = admit
    const directory = mkdtempSync(join(parent, 'mesh-image-'))
    const path = join(directory, 'contents')
    this.#file = openSync(path, 'wx+', 0o600)
    unlinkSync(path)
    rmdirSync(directory)
  }

  /** Appends and hashes a file's contents. Throws MESH0211 beyond IMAGE_BYTES_MAX. */
  async add(body: AsyncIterable<Uint8Array>): Promise<IngestedBlob> {
    const at = this.#writtenBytes + this.#gatheredBytes
    const hasher = new Hasher()
    for await (const piece of body) {
      hasher.update(piece)
      this.#pieces.push(Buffer.from(piece))
      this.#gatheredBytes += piece.byteLength
      if (this.#writtenBytes + this.#gatheredBytes > IMAGE_BYTES_MAX)
        throw new MeshError('MESH0211', `the image is larger than ${formatSize(IMAGE_BYTES_MAX)}`)
      if (this.#gatheredBytes >= WRITE_BYTES) await this.flush()
    }
    const size = this.#writtenBytes + this.#gatheredBytes - at
    const ref = { digest: hasher.digest(), size }
    return { ref, open: () => this.#read(at, size) }
  }

  async flush(): Promise<void> {
    const pieces = this.#pieces
    const at = this.#writtenBytes
    const sizeBytes = this.#gatheredBytes
    this.#writtenBytes += sizeBytes
    this.#pieces = []
    this.#gatheredBytes = 0
    await this.#admit?.(sizeBytes)
    await writeAllAt(this.#file, pieces, at)
  }

  async *#read(from: number, size: number): AsyncGenerator<Uint8Array> {
    for (let at = from; at < from + size;) {
      const buffer = Buffer.allocUnsafe(Math.min(PIECE_BYTES, from + size - at))
      const count = await readAt(this.#file, buffer, at)
      if (count === 0) throw new MeshError('MESH0207', 'contents of the archive were lost')
      at += count
      yield buffer.subarray(0, count)
    }
  }

  [Symbol.dispose](): void {
    closeSync(this.#file)
  }
}
