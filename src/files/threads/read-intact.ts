/** Reads a small blob's file in a file job, and verifies it. */
import { closeSync, constants, fstatSync, openSync, readSync } from 'node:fs'
import { sha256, type BlobRef } from '../../wire/core/digest.ts'

/**
 * Fills `target`, which has the blob's size. Returns false after any fault, so that the store reads the blob itself, and
 * reports or repairs it. A file whose mtime is `verifiedMtimeMs` is not hashed.
 */
export function readIntact(
  path: string,
  { digest, size }: BlobRef,
  target: Uint8Array,
  verifiedMtimeMs?: number,
): boolean {
  let file: number | undefined
  try {
    file = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK)
    for (let at = 0; at < size;) {
      const count = readSync(file, target, at, size - at, at)
      if (count === 0) return false
      at += count
    }
    const stat = fstatSync(file)
    if (stat.size !== size) return false
    return stat.mtimeMs === verifiedMtimeMs || sha256(target) === digest
  } catch {
    return false
  } finally {
    if (file !== undefined) closeSync(file)
  }
}
