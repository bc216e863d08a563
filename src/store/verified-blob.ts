/** Blobs for clients that do not hash what they download. A damaged blob is replaced during the download if possible. */
import { MeshError } from '../base/errors.ts'
import { cidOf, type BlobRef } from '../wire/core/digest.ts'
import type { BlobRange, BlobReader, BlobStore } from './blob-store.ts'
import { CorruptPieceError } from './check-digest.ts'
import { pipeBlobReader } from './read-blob.ts'

interface Source {
  readonly store: Pick<BlobStore, 'open'>
  /** Tries to bring the blob into the store from another node. */
  readonly fetch: () => Promise<unknown>
}

/**
 * Opens a verified reader; undefined if no intact copy is available. On corruption, the reader throws MESH0501 if there
 * is no other copy, and MESH0502 if it cannot resume. Errors from `fetch` propagate.
 */
export async function openVerified(
  { store, fetch }: Source,
  { digest, size }: BlobRef,
  { offsetBytes = 0, lengthBytes = size }: BlobRange = {},
): Promise<BlobReader | undefined> {
  let sentBytes = 0
  const open = async (): Promise<BlobReader | undefined> => {
    const rest = { offsetBytes: offsetBytes + sentBytes, lengthBytes: lengthBytes - sentBytes }
    const reader = await store.open(digest, { ...rest, isVerified: true })
    if (reader?.sizeBytes === size) return reader
    await reader?.[Symbol.asyncDispose]()
    return undefined
  }
  const openRest = async (cause: unknown): Promise<BlobReader> => {
    if (!(cause instanceof CorruptPieceError)) throw cause
    const rest = await fetch().then(open)
    if (rest !== undefined) return rest
    const message = `${cidOf(digest)} was damaged at this node, and no other node has sent it`
    throw new MeshError('MESH0501', message, { cause })
  }
  const first = (await open()) ?? (await fetch().then(open))
  if (first === undefined) return undefined
  return {
    sizeBytes: size,
    async *[Symbol.asyncIterator]() {
      try {
        for await (const bytes of first) {
          sentBytes += bytes.byteLength
          yield bytes
        }
      } catch (error) {
        yield* await openRest(error)
      }
    },
    pour: (take) =>
      pipeBlobReader(first, (bytes) => {
        sentBytes += bytes.byteLength
        return take(bytes)
      }).catch(async (error: unknown) => pipeBlobReader(await openRest(error), take)),
    [Symbol.asyncDispose]: () => first[Symbol.asyncDispose](),
  }
}

/** Extracts a range from a stream that is verified only at its end, holding back the range's last bytes until then. */
export async function* sliceVerifiedStream(
  whole: AsyncIterable<Uint8Array>,
  { offsetBytes = 0, lengthBytes = Infinity }: BlobRange,
): AsyncGenerator<Uint8Array> {
  let held: Uint8Array | undefined
  let start = offsetBytes
  for await (const bytes of whole) {
    const slice = bytes.subarray(Math.max(0, start), Math.max(0, start + lengthBytes))
    start -= bytes.byteLength
    if (slice.byteLength === 0) continue
    if (held !== undefined) yield held
    held = slice
  }
  if (held !== undefined) yield held
}
