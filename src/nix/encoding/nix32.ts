/** The base 32 encoding of Nix and Guix, which starts from the last byte. */
import { NIX32_ALPHABET, NIX32_DIGIT_VALUES, NO_DIGIT } from '../../formats/nix-references.ts'

const lengthOf = (byteCount: number): number => Math.ceil((byteCount * 8) / 5)

export function encodeNix32(bytes: Uint8Array): string {
  let text = ''
  for (let at = lengthOf(bytes.byteLength) - 1; at >= 0; at--) {
    const byte = (at * 5) >> 3
    const shift = (at * 5) & 7
    const value = ((bytes[byte] ?? 0) >> shift) | ((bytes[byte + 1] ?? 0) << (8 - shift))
    text += NIX32_ALPHABET[value & 31]
  }
  return text
}

/** Decodes `byteCount` bytes. Returns undefined for a wrong length, an invalid character or excess bits. */
export function decodeNix32(text: string, byteCount: number): Uint8Array | undefined {
  if (text.length !== lengthOf(byteCount)) return undefined
  const bytes = new Uint8Array(byteCount)
  for (let at = 0; at < text.length; at++) {
    const value = NIX32_DIGIT_VALUES[text.charCodeAt(text.length - 1 - at)] ?? NO_DIGIT
    if (value === NO_DIGIT) return undefined
    const byte = (at * 5) >> 3
    const shift = (at * 5) & 7
    bytes[byte] = (bytes[byte] ?? 0) | ((value << shift) & 0xff)
    const rest = value >> (8 - shift)
    if (rest === 0) continue
    if (byte + 1 >= byteCount) return undefined
    bytes[byte + 1] = (bytes[byte + 1] ?? 0) | rest
  }
  return bytes
}
