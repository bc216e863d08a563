/** The file job that reads a few blobs into one piece of a transfer. */
import { freeBuffer } from '../../base/scratch-buffer.ts'
import { compressToFit } from '../../formats/transfer-compression.ts'
import { BATCH_HEAD_BYTES, encodeBlobHeader } from '../../wire/blobs/blob-batch.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { readIntact } from './read-intact.ts'

/** Beyond this size, other jobs get a turn before the compression. */
const TURN_BYTES = 256 * 1024

/** A batch of blobs, such a batch as one zstd frame, or a single blob as one zstd frame. */
export type PackFormat = 'batch' | 'zstd batch' | 'zstd'

export interface FileToPack extends BlobRef {
  readonly path: string
  /** Whether the blob was hashed lately, so that it needs hashing only if its file has been written to. */
  readonly isVerified: boolean
}

export interface PackInput {
  readonly files: readonly FileToPack[]
  readonly format: PackFormat
  /** The mtime of a file that nobody has written to. */
  readonly timeSeconds: number
}

export interface Pack {
  readonly bytes: Uint8Array
  /** The memory of `bytes`. As a field of this name it moves between threads, and leaves no copy behind. */
  readonly buffer: ArrayBuffer
  /** The total size of the blobs in `bytes`. */
  readonly contentBytes: number
  /** Blobs that are left out, because their files are missing, unreadable or damaged. */
  readonly doubtful: readonly Digest[]
}

export function* packJob({ files, format, timeSeconds }: PackInput): Generator<undefined, Pack> {
  const headBytes = format === 'zstd' ? 0 : BATCH_HEAD_BYTES
  const space = Buffer.allocUnsafeSlow(files.reduce((sum, { size }) => sum + headBytes + size, 0))
  const doubtful: Digest[] = []
  let at = 0
  for (const file of files) {
    const end = at + headBytes + file.size
    const verifiedMtimeMs = file.isVerified ? timeSeconds * 1000 : undefined
    if (readIntact(file.path, file, space.subarray(at + headBytes, end), verifiedMtimeMs)) {
      if (headBytes > 0) space.set(encodeBlobHeader(file), at)
      at = end
    } else doubtful.push(file.digest)
  }
  const contentBytes = at - headBytes * (files.length - doubtful.length)
  const content = space.subarray(0, at)
  if (format === 'batch') return { bytes: content, buffer: space.buffer, contentBytes, doubtful }
  if (at > TURN_BYTES) yield undefined
  const bytes = compressToFit(content)
  freeBuffer(space.buffer)
  return { bytes, buffer: bytes.buffer, contentBytes, doubtful }
}
