/** Verifies a blob's file against its digest, for recovery, scrubbing and corruption reports. */
import { closeSync } from 'node:fs'
import { hasCode } from '../../base/errors.ts'
import { readAt } from '../../io/fs/file-io.ts'
import { Hasher, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { openToRead } from './file-reads.ts'

/** Bytes hashed per event loop turn; more would block other work. */
const BYTES_PER_TURN = 64 * 1024

export type FileCheckVerdict = 'whole' | 'damaged' | 'absent'

/** Called after each read; may wait to limit the read rate. */
export type ReadThrottle = (bytes: number) => Promise<void> | void

/** Hashes a file. Retries once on a mismatch, since the file may have been replaced during the read. */
export async function verifyFile(
  path: string,
  digest: Digest,
  pace: ReadThrottle = () => undefined,
): Promise<{ readonly verdict: FileCheckVerdict; readonly size: number }> {
  for (let isSecond = false; ; isSecond = true) {
    try {
      const ref = await hashOf(path, pace)
      if (ref === undefined) return { verdict: 'absent', size: 0 }
      if (ref.digest === digest) return { verdict: 'whole', size: ref.size }
      if (isSecond) return { verdict: 'damaged', size: ref.size }
    } catch (error) {
      // A bad sector, or a directory or link in the place of a file.
      if (hasCode(error, 'EIO', 'EISDIR', 'ELOOP', 'EUCLEAN'))
        return { verdict: 'damaged', size: 0 }
      throw error
    }
  }
}

/** Reopens the file for each piece, so a slow read does not keep a deleted file's disk space in use. */
async function hashOf(path: string, pace: ReadThrottle): Promise<BlobRef | undefined> {
  const hasher = new Hasher()
  const buffer = Buffer.allocUnsafe(BYTES_PER_TURN)
  for (let size = 0; ;) {
    const count = await readPiece(path, buffer, size)
    if (count === undefined) return undefined
    if (count === 0) return { digest: hasher.digest(), size }
    hasher.update(buffer.subarray(0, count))
    size += count
    await pace(count)
  }
}

async function readPiece(
  path: string,
  buffer: Buffer,
  positionBytes: number,
): Promise<number | undefined> {
  const file = await openToRead(path)
  if (file === undefined) return undefined
  try {
    return await readAt(file, buffer, positionBytes)
  } finally {
    closeSync(file)
  }
}
