/** Reads and syncs store files by path. A missing file is generally not an error; symlinks are never followed. */
import { closeSync, constants, fdatasync, open, openSync, readSync } from 'node:fs'
import { hasCode } from '../../base/errors.ts'
import { readAt } from '../../io/fs/file-io.ts'

export function openToRead(path: string): Promise<number | undefined> {
  return new Promise((resolve, reject) => {
    open(path, constants.O_RDONLY | constants.O_NOFOLLOW, (error, file) => {
      if (error === null) resolve(file)
      else if (hasCode(error, 'ENOENT')) resolve(undefined)
      else reject(error)
    })
  })
}

function openNow(path: string): number | undefined {
  try {
    return openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}

/** Reads a file synchronously. Returns undefined if it is missing or has a different size. */
export function readSmallBlob(
  path: string,
  sizeBytes: number,
): Uint8Array<ArrayBuffer> | undefined {
  const file = openNow(path)
  if (file === undefined) return undefined
  try {
    // Read one extra byte to detect a file that is too long.
    const bytes = Buffer.allocUnsafeSlow(sizeBytes + 1)
    return readSync(file, bytes, 0, sizeBytes + 1, 0) === sizeBytes
      ? bytes.subarray(0, sizeBytes)
      : undefined
  } finally {
    closeSync(file)
  }
}

/** Fills the buffer from a position of the file. False if the file ends early or has a bad sector. */
export async function readFully(
  file: number,
  buffer: Buffer,
  positionBytes: number,
): Promise<boolean> {
  try {
    for (let at = 0; at < buffer.byteLength;) {
      const count = await readAt(file, buffer.subarray(at), positionBytes + at)
      if (count === 0) return false
      at += count
    }
    return true
  } catch (error) {
    if (hasCode(error, 'EIO', 'EISDIR', 'EUCLEAN')) return false
    throw error
  }
}

/** Reads the first bytes of a file off this thread. Returns undefined if it is missing or shorter. */
export async function readWholeBlob(
  path: string,
  sizeBytes: number,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const file = openNow(path)
  if (file === undefined) return undefined
  try {
    const bytes = Buffer.allocUnsafeSlow(sizeBytes)
    return (await readFully(file, bytes, 0)) ? new Uint8Array(bytes.buffer) : undefined
  } finally {
    closeSync(file)
  }
}

export async function syncFile(path: string): Promise<void> {
  const file = openNow(path)
  if (file === undefined) return // The file was deleted in the meantime.
  try {
    await new Promise<void>((resolve, reject) => {
      fdatasync(file, (error) => (error === null ? resolve() : reject(error)))
    })
  } finally {
    closeSync(file)
  }
}
