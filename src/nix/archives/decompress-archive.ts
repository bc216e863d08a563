/** Decompresses archives from binary caches. */
import type { Readable } from 'node:stream'
import { findCompression } from '../../formats/compressions.ts'
import { decompress, MissingDecompressorError } from '../../formats/decompress.ts'

/** Decompresses `body`, given the binary cache's name for its compression. Throws MESH0504. */
export function decompressArchive(body: Readable, name: string): AsyncIterable<Uint8Array> {
  const compression = findCompression(name || 'none')
  if (compression !== undefined) return decompress(body, compression, 'MESH0504')
  body.destroy()
  throw new MissingDecompressorError(
    'MESH0504',
    `the compression ${JSON.stringify(name)} is not known`,
  )
}
