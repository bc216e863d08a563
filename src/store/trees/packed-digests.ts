/** Lists of digests in 32 bytes each, a quarter of what an array of strings takes. */
import { digestFromBytes, type Digest } from '../../wire/core/digest.ts'

const DIGEST_BYTES = 32

/** One character for each byte. A small Buffer would keep the whole slab of Node's pool alive. */
export type PackedDigests = string

export const packDigests = (digests: readonly Digest[]): PackedDigests =>
  Buffer.from(digests.join(''), 'hex').toString('latin1')

export function unpackDigests(packed: PackedDigests): Digest[] {
  const bytes = Buffer.from(packed, 'latin1')
  const digests: Digest[] = []
  for (let at = 0; at < bytes.byteLength; at += DIGEST_BYTES)
    digests.push(digestFromBytes(bytes.subarray(at, at + DIGEST_BYTES)))
  return digests
}

const prefixAt = (packed: PackedDigests, at: number): number =>
  (packed.charCodeAt(at) << 8) | packed.charCodeAt(at + 1)

/** Searches packed lists for a few digests, at some nanoseconds for each entry. */
export class DigestFilter {
  readonly #prefixes = new Uint8Array(1 << 16)
  readonly #digests = new Set<PackedDigests>()

  constructor(digests: readonly Digest[]) {
    for (const digest of digests) {
      const packed = packDigests([digest])
      this.#digests.add(packed)
      this.#prefixes[prefixAt(packed, 0)] = 1
    }
  }

  hasAnyOf(packed: PackedDigests): boolean {
    for (let at = 0; at < packed.length; at += DIGEST_BYTES)
      if (
        this.#prefixes[prefixAt(packed, at)] === 1 &&
        this.#digests.has(packed.slice(at, at + DIGEST_BYTES))
      )
        return true
    return false
  }
}
