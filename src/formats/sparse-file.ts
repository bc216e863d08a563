/**
 * Sparse files in tar archives, stored as a map followed by the non-zero regions.
 *
 * GNU tar puts the map in the header (type `S`), or before the contents in pax archives (version 1.0, like bsdtar).
 * Source: the GNU tar manual, "Storing Sparse Files".
 */

export interface SparseMap {
  readonly extents: readonly { readonly at: number; readonly length: number }[]
  readonly size: number
}

const ZEROS = new Uint8Array(64 * 1024)

/** Streams the full file, filling the holes between the stored regions with zeros. */
export async function* expandSparse(
  body: { take(length: number): AsyncIterable<Uint8Array> },
  { extents, size }: SparseMap,
): AsyncGenerator<Uint8Array> {
  let at = 0
  for (const extent of [...extents, { at: size, length: 0 }]) {
    for (; at < extent.at; at += Math.min(ZEROS.byteLength, extent.at - at))
      yield ZEROS.subarray(0, extent.at - at)
    yield* body.take(extent.length)
    at += extent.length
  }
}

/** Returns whether the regions are ordered, lie within the file, and add up to `storedBytes`. */
export function isValidSparseMap({ extents, size }: SparseMap, storedBytes: number): boolean {
  let end = 0
  let sum = 0
  for (const { at, length } of extents) {
    if (!(at >= end) || !(length >= 0)) return false
    end = at + length
    sum += length
  }
  return Number.isSafeInteger(size) && end <= size && sum === storedBytes
}
