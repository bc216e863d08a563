/** Decompresses archives from binary caches. */
import type { ChildProcessWithoutNullStreams } from 'node:child_process'
import { pipeline, type Readable } from 'node:stream'
import { MeshError } from '../base/errors.ts'
import { spawnPiped } from '../io/process/spawn-piped.ts'
import { decodeContentEncoding } from './http-body.ts'

/** Formats that Node decodes natively, keyed by their names in binary caches. */
const ENCODINGS: Readonly<Record<string, string | undefined>> = {
  none: undefined,
  '': undefined,
  gzip: 'gzip',
  br: 'br',
  zstd: 'zstd',
}
/** External decompressors for the other formats; they read standard input. */
const PROGRAMS: Readonly<Record<string, readonly [string, ...string[]]>> = {
  xz: ['xz', '-dc'],
  bzip2: ['bzip2', '-dc'],
  lzip: ['lzip', '-dc'],
  lz4: ['lz4', '-dc'],
}

/** This machine cannot decompress an archive, which says nothing about its bytes. */
export class MissingDecompressorError extends MeshError {
  constructor(message: string) {
    super('MESH0504', message)
  }
}

/** Decompresses `body`, given the binary cache's name for its compression. Throws MESH0504. */
export function decompressArchive(body: Readable, compression: string): AsyncIterable<Uint8Array> {
  if (Object.hasOwn(ENCODINGS, compression))
    return decodeContentEncoding(body, ENCODINGS[compression])
  const [program, ...args] = new Map(Object.entries(PROGRAMS)).get(compression) ?? []
  if (program === undefined) {
    body.destroy()
    throw new MissingDecompressorError(
      `the compression ${JSON.stringify(compression)} is not known`,
    )
  }
  const child = spawnPiped(program, args)
  child.stderr.resume()
  // Ignore pipe errors: the decompressor exits early if the reader stops.
  pipeline(body, child.stdin, () => undefined)
  const ended = new Promise<MeshError | undefined>((resolve) => {
    child.once('error', (error) =>
      resolve(new MissingDecompressorError(`${program} cannot be started: ${error.message}`)),
    )
    child.once('close', (code) =>
      resolve(code === 0 ? undefined : new MeshError('MESH0504', `${program} ended with ${code}`)),
    )
  })
  return outputOf(child, ended, body)
}

async function* outputOf(
  child: ChildProcessWithoutNullStreams,
  ended: Promise<MeshError | undefined>,
  body: Readable,
): AsyncGenerator<Uint8Array> {
  try {
    for await (const piece of child.stdout) yield piece
    const problem = await ended
    // If the download failed, report that instead of the decompressor's truncated input.
    if (problem !== undefined && body.errored instanceof MeshError) throw body.errored
    if (problem !== undefined) throw problem
  } finally {
    child.kill()
  }
}
