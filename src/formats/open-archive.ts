/** Decompresses a tar archive, detecting the format by its magic bytes. */
import { Readable } from 'node:stream'
import { MeshError } from '../base/errors.ts'
import { COMPRESSIONS, MAGIC_BYTES } from './compressions.ts'
import { decompress } from './decompress.ts'
import { isDecoderError } from './through-codec.ts'

export interface ArchiveOptions {
  /** Whether to reject formats that need an external decompressor (xz, bzip2). */
  readonly refusesPrograms?: boolean
}

/** Streams the decompressed archive. Throws MESH0207 if decompression fails. */
export async function* openArchive(
  source: AsyncIterable<Uint8Array>,
  options: ArchiveOptions = {},
): AsyncGenerator<Uint8Array> {
  const iterator = source[Symbol.asyncIterator]()
  const first: Uint8Array[] = []
  let length = 0
  while (length < MAGIC_BYTES) {
    const next = await iterator.next()
    if (next.done === true) break
    first.push(next.value)
    length += next.value.byteLength
  }
  const all = (async function* () {
    yield* first
    for (;;) {
      const next = await iterator.next()
      if (next.done === true) return
      yield next.value
    }
  })()
  const magic = Buffer.concat(first).subarray(0, MAGIC_BYTES)
  try {
    yield* decompressed(magic.toString('hex'), all, options)
  } catch (error) {
    if (error instanceof MeshError || !isDecoderError(error)) throw error
    throw new MeshError('MESH0207', 'the archive cannot be read: its compression is damaged', {
      cause: error,
    })
  }
}

function decompressed(
  magic: string,
  source: AsyncIterable<Uint8Array>,
  { refusesPrograms = false }: ArchiveOptions,
): AsyncIterable<Uint8Array> {
  const compression = COMPRESSIONS.find((row) => row.magic?.test(magic) === true)
  if (compression === undefined) return source
  if (refusesPrograms && compression.package !== undefined)
    throw new MeshError(
      'MESH0207',
      `the archive is compressed with ${compression.name}, expected gzip or zstd`,
    )
  return decompress(Readable.from(source), compression, 'MESH0207')
}
