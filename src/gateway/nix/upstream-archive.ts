/** Downloads an upstream's archive as it is, and verifies it by the NAR hash that the upstream has signed. */
import { Readable } from 'node:stream'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { HashedStream } from '../../files/threads/archive-jobs.ts'
import type { FileWorkers } from '../../files/threads/file-workers.ts'
import { withoutPassword } from '../../io/net/external-http.ts'
import { downloadArchive } from '../../nix/caches/download-archive.ts'
import type { ChunkConsumer } from '../../nix/archives/nar.ts'
import type { NarInfo } from '../../nix/caches/narinfo.ts'
import { MissingDecompressorError } from '../../formats/decompress.ts'
import { decompressArchive } from '../../nix/archives/decompress-archive.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { HELD_BYTES } from './archive-spool.ts'
import { StreamHasher } from './archive-threads.ts'
import type { Clock } from '../../base/clock.ts'

interface Deps {
  readonly clock: Clock
  readonly workers: FileWorkers
}

/** No compressor expands its input by more. */
export const archiveBytesMaxOf = ({ nar }: NarInfo): number =>
  Math.ceil(nar.sizeBytes * 1.05) + 64 * 1024

/** `FileSize` is not signed, so it is only an estimate. */
const expectedBytesOf = (info: NarInfo): number =>
  Math.min(info.file?.sizeBytes ?? Infinity, info.nar.sizeBytes)

/**
 * Passes the bytes to `write` as they arrive, before they are verified. Throws MESH0502 if they are not the signed
 * content, MESH0504 if they cannot be downloaded or decompressed here, and the errors of `write`.
 */
export async function receiveArchive(
  { clock, workers }: Deps,
  info: NarInfo,
  write: ChunkConsumer,
  signal: AbortSignal,
): Promise<HashedStream> {
  const { path, url, compression, nar } = info
  const wrong = (why: string, cause?: unknown): MeshError =>
    new MeshError('MESH0502', `${withoutPassword(url)} (${path}) ${why}`, { cause })
  const expectedBytes = expectedBytesOf(info)
  await using hasher = new StreamHasher(workers, { expectedBytes, wantsChecksums: true })
  const ended = new AbortController()
  const source: { isComplete: boolean; failure?: Error } = { isComplete: false }
  let writing: Promise<unknown> = Promise.resolve()
  async function* pieces(): AsyncGenerator<Uint8Array> {
    let sizeBytes = 0
    try {
      for await (const piece of downloadArchive(
        clock,
        info,
        AbortSignal.any([signal, ended.signal]),
      )) {
        ended.signal.throwIfAborted()
        sizeBytes += piece.byteLength
        if (sizeBytes > archiveBytesMaxOf(info))
          throw wrong(`has at least ${sizeBytes} bytes, for a content of ${nar.sizeBytes}`)
        await (writing = write(piece).then(() => hasher.add(piece)))
        try {
          yield piece
        } catch {
          // The stream throws the decompressor's error into its source.
          return
        }
      }
      source.isComplete = true
    } catch (error) {
      if (error instanceof Error) source.failure = error
      throw error
    }
  }
  let content: BlobRef | undefined
  try {
    if (compression === 'none') for await (const _ of pieces()) continue
    else content = await hashContent(workers, Readable.from(pieces(), { objectMode: false }), info)
  } catch (error) {
    if (source.failure !== undefined) throw source.failure
    if (error instanceof MissingDecompressorError || hasCode(error, 'MESH0108', 'MESH0505'))
      throw error
    throw wrong(`cannot be decompressed: ${messageOf(error)}`, error)
  } finally {
    ended.abort()
    await Promise.allSettled([writing])
  }
  if (!source.isComplete) throw source.failure ?? wrong('goes on after its end')
  const file = await hasher.finish()
  const { digest, size } = content ?? file
  if (digest === nar.sha256 && size === nar.sizeBytes) return file
  throw wrong(
    `has ${size} bytes with the sha256 ${digest}, expected ${nar.sizeBytes} with ${nar.sha256}`,
  )
}

async function hashContent(
  workers: FileWorkers,
  body: Readable,
  { compression, nar }: NarInfo,
): Promise<BlobRef> {
  const expectedBytes = nar.sizeBytes
  await using hasher = new StreamHasher(workers, { expectedBytes, wantsChecksums: false })
  let sizeBytes = 0
  for await (const piece of decompressArchive(body, compression)) {
    sizeBytes += piece.byteLength
    if (sizeBytes > expectedBytes) throw new Error(`it exceeds ${expectedBytes} bytes`)
    await hasher.add(piece)
  }
  return await hasher.finish()
}

/** Like `receiveArchive`, for a reader of its own, which gets the last bytes only once the archive is verified. */
export async function relayArchive(
  deps: Deps,
  info: NarInfo,
  take: ChunkConsumer,
  signal: AbortSignal,
): Promise<void> {
  let held: Uint8Array = new Uint8Array()
  const write: ChunkConsumer = async (piece) => {
    const bytes = Buffer.concat([held, piece])
    held = bytes.subarray(-HELD_BYTES)
    if (bytes.byteLength > HELD_BYTES) await take(bytes.subarray(0, -HELD_BYTES))
  }
  await receiveArchive(deps, info, write, signal)
  await take(held)
}
