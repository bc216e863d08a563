/** Writes reproducible tar archives, without owners or timestamps. */
import { createReadStream } from 'node:fs'
import { stat } from 'node:fs/promises'
import { Readable, type Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { pack } from 'tar-stream'

export interface TarFile {
  readonly path: string
  /** The contents, or the path of a file to read them from. */
  readonly from: string | Uint8Array
  readonly isExecutable: boolean
}

export function tarOf(files: Iterable<TarFile>): Readable {
  const archive = pack()
  const write = async (): Promise<void> => {
    for (const file of files) {
      const { path: name, from, isExecutable } = file
      const size = typeof from === 'string' ? (await stat(from)).size : from.byteLength
      const mode = isExecutable ? 0o755 : 0o644
      const entry = archive.entry({ name, size, mode, mtime: new Date(0) })
      // oxlint-disable-next-line typescript/no-unsafe-type-assertion -- its streams work with Node's, but have other types
      await pipeline(streamFileContents(file), entry as unknown as Writable)
    }
    archive.finalize()
  }
  const output = Readable.from(archive)
  write().catch((error: Error) => output.destroy(error))
  return output
}

export async function* streamFileContents({ from }: TarFile): AsyncGenerator<Uint8Array> {
  if (typeof from === 'string') yield* createReadStream(from)
  else yield from
}
