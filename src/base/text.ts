/** Decodes the text that people write: UTF-8, which may have a byte-order mark and Windows line ends. */
import { isUtf8 } from 'node:buffer'
import { MeshError } from './errors.ts'

/** Replaces invalid bytes by U+FFFD. */
export const decodeText = (bytes: Uint8Array): string =>
  new TextDecoder().decode(bytes).replaceAll('\r\n', '\n')

/** Throws MESH0201, with `where` as the location, if the bytes are not UTF-8 text. */
export function decodeTextOrThrow(bytes: Uint8Array, where: string): string {
  if (isUtf8(bytes) && !bytes.includes(0)) return decodeText(bytes)
  throw new MeshError('MESH0201', 'the file is not UTF-8 text; save it as UTF-8', { where })
}
