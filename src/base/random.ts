/** Injectable randomness, and short ids generated from it. */
import { hash, randomBytes } from 'node:crypto'

export interface Random {
  bytes(count: number): Uint8Array
}

/** Small requests are served from a pool, since one call to the OS costs as much as generating about 4 KB. */
const POOL_BYTES = 4096
const FEW_BYTES_MAX = 12

/** Returns a `Random` backed by the operating system's secure generator. */
export function systemRandom(): Random {
  let pool = new Uint8Array()
  let next = 0
  return {
    bytes(count) {
      if (count > FEW_BYTES_MAX) return randomBytes(count)
      if (next + count > pool.byteLength) {
        pool = randomBytes(POOL_BYTES)
        next = 0
      }
      next += count
      return pool.subarray(next - count, next)
    },
  }
}

/** Digits and letters without those that people confuse (0/o, 1/l, i, u): 30 symbols. */
const ALPHABET = '23456789abcdefghjkmnpqrstvwxyz'

/** Returns an id such as `r-k3m9qx2vwbch`: the prefix and `length` random symbols of 4.9 bits each. */
export function randomId(random: Random, prefix: string, length = 12): string {
  let id = `${prefix}-`
  while (id.length < prefix.length + 1 + length) {
    for (const byte of random.bytes(length)) {
      // 240 is the largest multiple of 30 in a byte: rejecting the rest keeps symbols equally likely.
      if (byte < 240 && id.length < prefix.length + 1 + length) id += ALPHABET[byte % 30] ?? ''
    }
  }
  return id
}

/** Returns a number in [0, 1), for jitter. */
export function randomFraction(random: Random): number {
  const [a = 0, b = 0, c = 0] = random.bytes(3)
  return (a * 65536 + b * 256 + c) / 16777216
}

/** Returns a deterministic id derived from `text`, for code that must not use randomness. */
export function derivedId(prefix: string, text: string, length = 12): string {
  // Request a string, because allocating a Buffer costs more than the hash.
  const bytes = hash('sha256', text, 'binary')
  const codes: number[] = []
  for (let at = 0; at < length; at++) codes.push(ALPHABET.charCodeAt(bytes.charCodeAt(at) % 30))
  return `${prefix}-${String.fromCharCode(...codes)}`
}
