/**
 * Scans bytes for references to store objects, by searching for the hash part of their paths.
 *
 * As in Nix, references in compressed or encoded data are not found.
 */

/** Length of the hash part of a store path. */
export const HASH_CHARS = 32
export const NIX32_ALPHABET = '0123456789abcdfghijklmnpqrsvwxyz'
export const NO_DIGIT = 0xff
/** Maps a character code to its digit value, or to NO_DIGIT. */
export const NIX32_DIGIT_VALUES = new Uint8Array(256).fill(NO_DIGIT)
for (let value = 0; value < NIX32_ALPHABET.length; value++)
  NIX32_DIGIT_VALUES[NIX32_ALPHABET.charCodeAt(value)] = value

/** Length of the hash prefixes in the bitmap that rejects most candidates without a set lookup. */
const PREFIX_CHARS = 4

export class CandidateHashSet {
  readonly #hashes: ReadonlySet<string>
  readonly #prefixes = new Uint8Array(1 << (PREFIX_CHARS * 5 - 3))

  /** `hashes` are the 32-character hash parts of all candidate store paths. */
  constructor(hashes: Iterable<string>) {
    this.#hashes = new Set(hashes)
    for (const hash of this.#hashes) {
      const prefix = prefixAt(Buffer.from(hash, 'latin1'), 0)
      this.#prefixes[prefix >> 3] = (this.#prefixes[prefix >> 3] ?? 0) | (1 << (prefix & 7))
    }
  }

  get count(): number {
    return this.#hashes.size
  }

  /** Returns the candidate hash that starts at offset `at`, if any. */
  at(bytes: Buffer, at: number): string | undefined {
    const prefix = prefixAt(bytes, at)
    if (((this.#prefixes[prefix >> 3] ?? 0) & (1 << (prefix & 7))) === 0) return undefined
    const hash = bytes.toString('latin1', at, at + HASH_CHARS)
    return this.#hashes.has(hash) ? hash : undefined
  }
}

export class ReferenceScanner {
  readonly #wanted: CandidateHashSet
  readonly #found = new Set<string>()
  /** The last bytes seen, for hashes that span two chunks. */
  #tail: Buffer = Buffer.alloc(0)

  constructor(wanted: CandidateHashSet) {
    this.#wanted = wanted
  }

  get found(): ReadonlySet<string> {
    return this.#found
  }

  update(piece: Uint8Array): void {
    if (this.#found.size === this.#wanted.count) return
    const bytes = Buffer.from(piece.buffer, piece.byteOffset, piece.byteLength)
    const border = Buffer.concat([this.#tail, bytes.subarray(0, HASH_CHARS - 1)])
    this.#scan(border)
    this.#scan(bytes)
    this.#tail =
      bytes.byteLength >= HASH_CHARS - 1
        ? Buffer.from(bytes.subarray(1 - HASH_CHARS))
        : Buffer.from(border.subarray(1 - HASH_CHARS))
  }

  #scan(bytes: Buffer): void {
    const last = bytes.byteLength - HASH_CHARS
    for (let at = 0; at <= last;) {
      // Check backwards: an invalid character rules out every start position up to it.
      let check = HASH_CHARS - 1
      while (check >= 0 && NIX32_DIGIT_VALUES[bytes[at + check] ?? 0] !== NO_DIGIT) check--
      if (check >= 0) {
        at += check + 1
        continue
      }
      // Slide through a run of valid digits, checking only one new character per position.
      do {
        const hash = this.#wanted.at(bytes, at)
        if (hash !== undefined) this.#found.add(hash)
        at++
      } while (at <= last && NIX32_DIGIT_VALUES[bytes[at + HASH_CHARS - 1] ?? 0] !== NO_DIGIT)
    }
  }
}

function prefixAt(bytes: Buffer, at: number): number {
  let prefix = 0
  for (let digit = 0; digit < PREFIX_CHARS; digit++)
    prefix = (prefix << 5) | (NIX32_DIGIT_VALUES[bytes[at + digit] ?? 0] ?? 0)
  return prefix
}
