/**
 * Decodes bytes as text: files that people write, input that they paste, and output of their programs.
 *
 * A file has the same meaning whichever editor or shell saved it: a byte-order mark selects the encoding and is not
 * part of the text, and Windows line ends become line feeds. Bytes that are not valid Unicode are refused, never
 * guessed.
 */
import { MeshError } from './errors.ts'

type Read = { readonly text: string } | { readonly problem: string }

/** Reads UTF-8, and UTF-16 if it starts with a byte-order mark. */
export function tryDecodeText(bytes: Uint8Array): Read {
  const [first, second] = bytes
  const isLittle = first === 0xff && second === 0xfe
  const isWide = isLittle || (first === 0xfe && second === 0xff)
  const encoding = isLittle ? 'utf-16le' : isWide ? 'utf-16be' : 'utf-8'
  try {
    const text = new TextDecoder(encoding, { fatal: true }).decode(bytes)
    if (/^(?:[^\0]\0|\0[^\0]){2}/.test(text))
      return { problem: 'it has a zero byte in each character, as UTF-16 and UTF-32 have' }
    return { text: text.replace(/^\ufeff+/, '').replaceAll('\r\n', '\n') }
  } catch {
    if (isWide) return { problem: 'it begins as UTF-16 does, and is no valid UTF-16' }
  }
  const at = firstWrongByte(bytes)
  const line = bytes.subarray(0, at).reduce((count, byte) => (byte === 0x0a ? count + 1 : count), 1)
  return { problem: `line ${line} is not UTF-8: byte 0x${bytes[at]?.toString(16)}` }
}

/** Decodes bytes as text. Throws MESH0201, with `where` as the location. */
export function decodeTextOrThrow(bytes: Uint8Array, where: string): string {
  const read = tryDecodeText(bytes)
  if ('text' in read) return read.text
  throw new MeshError('MESH0201', `${read.problem}; save the file as UTF-8`, { where })
}

/** Returns the offset of the first invalid UTF-8 byte, skipping any U+FFFD that the text really contains. */
function firstWrongByte(bytes: Uint8Array): number {
  const text = new TextDecoder('utf-8', { ignoreBOM: true }).decode(bytes)
  let offset = 0
  let from = 0
  for (;;) {
    const at = text.indexOf('\ufffd', from)
    offset += Buffer.byteLength(text.slice(from, at))
    const isWritten = Buffer.from(bytes.subarray(offset, offset + 3)).toString('hex') === 'efbfbd'
    if (!isWritten) return offset
    offset += 3
    from = at + 1
  }
}
