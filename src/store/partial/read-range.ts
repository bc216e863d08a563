/** Reads an exact range of an open file. */
import { MeshError } from '../../base/errors.ts'
import { readAt } from '../../io/fs/file-io.ts'

/** Throws MESH0502 if the file is too short. */
export async function readRange(
  file: number,
  offsetBytes: number,
  lengthBytes: number,
): Promise<Uint8Array> {
  const buffer = Buffer.allocUnsafe(lengthBytes)
  for (let at = 0; at < lengthBytes;) {
    const count = await readAt(file, buffer.subarray(at), offsetBytes + at)
    if (count === 0)
      throw new MeshError('MESH0502', `a partial blob ends at ${offsetBytes + at} bytes`)
    at += count
  }
  return buffer
}
