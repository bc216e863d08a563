/** Hashes as Nix and Guix write them: `sha256:<base 32 or hex>`, `sha256-<base 64>`, or the digits alone. */
import { decodeNix32 } from './nix32.ts'

const SIZES = { md5: 16, sha1: 20, sha256: 32, sha512: 64 } as const
type HashAlgorithm = keyof typeof SIZES

export interface HashWithAlgorithm {
  readonly algorithm: HashAlgorithm
  readonly hex: string
}

const isAlgorithm = (text: string): text is HashAlgorithm => Object.hasOwn(SIZES, text)

/** Parses a hash; undefined if invalid. `algorithm` is the default for text without a prefix. */
export function parseHash(text: string, algorithm?: string): HashWithAlgorithm | undefined {
  const [, named = algorithm ?? '', mark = '', digits = ''] =
    /^(?:([a-z0-9]+)([:-]))?([\w+/=]+)$/.exec(text.trim()) ?? []
  if (!isAlgorithm(named)) return undefined
  const size = SIZES[named]
  const bytes = mark === '-' ? fromBase64(digits, size) : fromDigits(digits, size)
  return bytes && { algorithm: named, hex: Buffer.from(bytes).toString('hex') }
}

/** Decodes hex, Nix base 32 or base 64, depending on the length. */
function fromDigits(digits: string, size: number): Uint8Array | undefined {
  if (digits.length !== size * 2) return decodeNix32(digits, size) ?? fromBase64(digits, size)
  return /^[0-9a-fA-F]+$/.test(digits) ? Buffer.from(digits, 'hex') : undefined
}

function fromBase64(digits: string, size: number): Uint8Array | undefined {
  const bytes = Buffer.from(digits, 'base64')
  return bytes.byteLength === size && bytes.toString('base64') === digits ? bytes : undefined
}
