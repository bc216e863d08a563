/** A peer as a source whose connection is chosen, or opened, for each request. */
import type { BlobSource } from '../blob-source.ts'

/** Creates a source that calls `open` for each request, with the number of blob bytes requested. */
export function lazySource(
  name: string,
  open: (signal: AbortSignal, byteCount: number) => Promise<BlobSource>,
): BlobSource {
  return {
    name,
    kind: 'peer',
    async fetch(ref, options) {
      return (await open(options.signal, options.lengthBytes ?? ref.size)).fetch(ref, options)
    },
    async chunkList(digest, options) {
      return (await open(options.signal, 0)).chunkList?.(digest, options)
    },
    async *fetchMany(refs, options) {
      const source = await open(
        options.signal,
        refs.reduce((sum, { size }) => sum + size, 0),
      )
      if (source.fetchMany !== undefined) yield* source.fetchMany(refs, options)
    },
    async sizeOf(digest, options) {
      return (await open(options.signal, 0)).sizeOf?.(digest, options)
    },
    async has(digests, options) {
      return (
        (await (await open(options.signal, 0)).has?.(digests, options)) ?? digests.map(() => false)
      )
    },
  }
}
