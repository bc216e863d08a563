/** Positioned reads and writes on file descriptors. Short writes are retried. */
import { closeSync, openSync, read, writev } from 'node:fs'

/** Buffer size for file I/O; each piece is one thread pool call. */
export const PIECE_BYTES = 512 * 1024

/** Opens a file for a `using` block. It opens and closes synchronously, which takes less than a trip to the thread pool. */
export function openFile(
  path: string,
  flags: string,
  mode?: number,
): Disposable & { readonly fd: number } {
  const fd = openSync(path, flags, mode)
  return { fd, [Symbol.dispose]: () => closeSync(fd) }
}

/** Reads into `buffer` from `positionBytes`. Returns the byte count, 0 at the end of the file. */
export function readAt(file: number, buffer: Buffer, positionBytes: number): Promise<number> {
  return new Promise((resolve, reject) => {
    read(file, buffer, 0, buffer.byteLength, positionBytes, (error, count) => {
      if (error === null) resolve(count)
      else reject(error)
    })
  })
}

/** Writes all of `pieces` one after the other from `positionBytes`. */
export async function writeAllAt(
  file: number,
  pieces: readonly Uint8Array[],
  positionBytes: number,
): Promise<void> {
  let rest = [...pieces]
  for (let at = positionBytes; rest.length > 0;) {
    const count = await writevAt(file, rest, at)
    at += count
    rest = withoutFirst(rest, count)
  }
}

function writevAt(file: number, pieces: Uint8Array[], positionBytes: number): Promise<number> {
  return new Promise((resolve, reject) => {
    writev(file, pieces, positionBytes, (error, count) => {
      if (error === null) resolve(count)
      else reject(error)
    })
  })
}

function withoutFirst(pieces: readonly Uint8Array[], byteCount: number): Uint8Array[] {
  let skip = byteCount
  const rest: Uint8Array[] = []
  for (const piece of pieces) {
    if (skip < piece.byteLength) rest.push(skip === 0 ? piece : piece.subarray(skip))
    skip = Math.max(0, skip - piece.byteLength)
  }
  return rest
}
