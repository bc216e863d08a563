/** Collects a stream into one array, up to a size limit. */
import { MeshError } from '../../base/errors.ts'

/** Reads a whole stream into memory. Throws MESH0211 as soon as it exceeds `bytesMax`. */
export async function collectBytes(
  source: AsyncIterable<Uint8Array>,
  bytesMax: number,
  what?: string,
): Promise<Uint8Array<ArrayBuffer>> {
  const pieces: Uint8Array[] = []
  let size = 0
  for await (const piece of source) {
    size += piece.byteLength
    if (size > bytesMax)
      throw new MeshError(
        'MESH0211',
        `received over ${bytesMax} bytes${what === undefined ? '' : `, the limit for ${what}`}`,
      )
    pieces.push(piece)
  }
  return concatBytes(pieces, size)
}

export function concatBytes(
  pieces: readonly Uint8Array[],
  sizeBytes: number,
): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(sizeBytes)
  let at = 0
  for (const piece of pieces) {
    bytes.set(piece, at)
    at += piece.byteLength
  }
  return bytes
}
