/**
 * Content-defined chunking (FastCDC, Xia et al. 2016, with normalised chunking and cut-point skipping): an insertion
 * moves only the cuts near it, so two versions of a file share most chunks.
 *
 * The gear table, the masks and the bounds are part of version 1 of the chunk list; another choice would
 * make another list. Runs in worker threads as well: imports nothing but wire.
 */
import { hash as hashOf } from 'node:crypto'
import { CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, type Chunk } from '../wire/blobs/chunk-list.ts'
import { Hasher } from '../wire/core/digest.ts'

/** Target chunk size. Shorter chunks must match the strict mask (20 bits), longer ones the loose mask (16). */
const USUAL_BYTES = 256 * 1024
/** The masks use the high bits, which depend on the most input bytes. */
const STRICT_MASK = 0xfffff000
const LOOSE_MASK = 0xffff0000

/** Gear table: for each byte, the first 32 bits, big-endian, of sha256("mesh gear v1 <byte>"). */
export const GEAR_HASH_TABLE = Int32Array.from({ length: 256 }, (_, byte) =>
  Number.parseInt(hashOf('sha256', `mesh gear v1 ${byte}`).slice(0, 8), 16),
)

/** Finds the cuts of one stream, fed in pieces of any size. */
export class FastCdc {
  /** Length of the current chunk so far. */
  #length = 0
  #hash = 0

  /** Returns the end index of the current chunk, or undefined if it continues past `bytes`. */
  findCut(bytes: Uint8Array, start: number): number | undefined {
    const indexAt = (length: number): number =>
      Math.min(bytes.byteLength, start + Math.max(0, length - this.#length))
    // Skip hashing up to the minimum chunk size.
    let at = indexAt(CHUNK_BYTES_MIN)
    for (const { lengthMax, scan } of ZONES) {
      const end = indexAt(lengthMax)
      const cut = scan(bytes, at, end, this.#hash)
      if (cut !== undefined) return this.#cut(cut)
      this.#hash = roll(bytes, at, end, this.#hash)
      at = end
    }
    this.#length += at - start
    return this.#length === CHUNK_BYTES_MAX ? this.#cut(at) : undefined
  }

  #cut(at: number): number {
    this.#length = 0
    this.#hash = 0
    return at
  }
}

/** Returns the hash at `end`. Only the last 32 bytes affect it. */
function roll(bytes: Uint8Array, from: number, end: number, hashBefore: number): number {
  let hash = hashBefore
  for (let at = Math.max(from, end - 32); at < end; at++)
    hash = ((hash << 1) + (GEAR_HASH_TABLE[bytes[at] ?? 0] ?? 0)) | 0
  return hash
}

/**
 * Returns the index after the first byte at which `hash & mask` is zero.
 *
 * Deliberately duplicated per mask: V8's Maglev would inline a single function, whose loop would then never be fully
 * optimized and run five times slower. A call site with two targets is not inlined.
 */
function scanStrictly(
  bytes: Uint8Array,
  from: number,
  end: number,
  hashBefore: number,
): number | undefined {
  let hash = hashBefore
  for (let at = from; at < end; at++) {
    hash = ((hash << 1) + (GEAR_HASH_TABLE[bytes[at] ?? 0] ?? 0)) | 0
    if ((hash & STRICT_MASK) === 0) return at + 1
  }
  return undefined
}
function scanLoosely(
  bytes: Uint8Array,
  from: number,
  end: number,
  hashBefore: number,
): number | undefined {
  let hash = hashBefore
  for (let at = from; at < end; at++) {
    hash = ((hash << 1) + (GEAR_HASH_TABLE[bytes[at] ?? 0] ?? 0)) | 0
    if ((hash & LOOSE_MASK) === 0) return at + 1
  }
  return undefined
}
/** FastCDC normalization: a strict boundary mask applies up to the target chunk size, and a loose one beyond it. */
const ZONES = [
  { lengthMax: USUAL_BYTES, scan: scanStrictly },
  { lengthMax: CHUNK_BYTES_MAX, scan: scanLoosely },
]

/** Splits a stream into chunks and hashes each, in O(chunks) memory. */
export class Chunker {
  readonly #cdc = new FastCdc()
  readonly #chunks: Chunk[] = []
  #hasher = new Hasher()
  #offset = 0
  /** Length of the current chunk so far. */
  #length = 0

  /** Consumes `bytes` without retaining them. Blocks for about 2 ms per MiB. */
  add(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.byteLength;) {
      const cut = this.#cdc.findCut(bytes, at)
      const end = cut ?? bytes.byteLength
      this.#hasher.update(bytes.subarray(at, end))
      this.#length += end - at
      if (cut !== undefined) this.#complete()
      at = end
    }
  }

  /** Completes the last chunk and returns all chunks. */
  finish(): readonly Chunk[] {
    if (this.#length > 0) this.#complete()
    return this.#chunks
  }

  #complete(): void {
    this.#chunks.push({
      digest: this.#hasher.digest(),
      offset: this.#offset,
      length: this.#length,
    })
    this.#offset += this.#length
    this.#length = 0
    this.#hasher = new Hasher()
  }
}
