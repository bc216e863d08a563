/** Decodes a response of a binary cache. Nix accepts each of its compressions as a Content-Encoding, also unasked. */
import type { Dispatcher } from 'undici'
import { decompressArchive } from './decompress-archive.ts'

export function contentEncodingOf({ headers }: Dispatcher.ResponseData): string | undefined {
  const name = String(headers['content-encoding'] ?? '').toLowerCase()
  return name === '' || name === 'identity' ? undefined : name.replace(/^x-/, '')
}

/** Throws MESH0504. */
export const decodedBodyOf = (response: Dispatcher.ResponseData): AsyncIterable<Uint8Array> =>
  decompressArchive(response.body, contentEncodingOf(response) ?? 'none')
