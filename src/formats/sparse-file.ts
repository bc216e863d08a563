/**
 * Sparse files of tar archives, which have only the parts that are not zeros, behind a map of their places.
 *
 * GNU tar writes the map into the header of a file (type `S`), and in pax archives before its contents (version 1.0, as
 * bsdtar does). Source: the manual of GNU tar, "Storing Sparse Files".
 */

export interface SparseMap {
  readonly parts: readonly { readonly at: number; readonly length: number }[]
  readonly size: number
}

const ZEROS = new Uint8Array(64 * 1024)

/** The whole file, out of the parts that `body` has one behind the other. */
export async function* expandSparse(
  body: { part(length: number): AsyncIterable<Uint8Array> },
  { parts, size }: SparseMap,
): AsyncGenerator<Uint8Array> {
  let at = 0
  for (const part of [...parts, { at: size, length: 0 }]) {
    for (; at < part.at; at += Math.min(ZEROS.byteLength, part.at - at))
      yield ZEROS.subarray(0, part.at - at)
    yield* body.part(part.length)
    at += part.length
  }
}

/** Whether the parts lie in their order within the file, and have as many bytes as came. */
export function isRightMap({ parts, size }: SparseMap, storedBytes: number): boolean {
  let end = 0
  let sum = 0
  for (const { at, length } of parts) {
    if (!(at >= end) || !(length >= 0)) return false
    end = at + length
    sum += length
  }
  return Number.isSafeInteger(size) && end <= size && sum === storedBytes
}
