/** An in-memory blob store for tests and simulations. */
import { MeshError } from '../../src/base/errors.ts'
import { concatBytes } from '../../src/io/async/collect-bytes.ts'
import { hashFile, ingest } from '../../src/files/ingest.ts'
import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inlineFileWorkers } from '../../src/files/threads/file-workers.ts'
import { takeBlobStream } from '../../src/store/fs/blob-intake.ts'
import { refOfBytes, type BlobRef, type Digest } from '../../src/wire/core/digest.ts'
import type { BlobStore } from '../../src/store/blob-store.ts'
import { checkDigest, SizeGuard } from '../../src/store/check-digest.ts'

const PIECE_BYTES = 64 * 1024

/** Over `bytesMax` in total, `put` fails like a full disk does (MESH0503). */
export function openMemoryBlobStore(options: { readonly bytesMax?: number } = {}): BlobStore {
  const bytesMax = options.bytesMax ?? 1024 ** 3
  const blobs = new Map<Digest, Uint8Array>()
  let totalBytes = 0

  const put = async (
    source: Uint8Array | AsyncIterable<Uint8Array>,
    expected?: BlobRef,
  ): Promise<BlobRef> => {
    const guard = new SizeGuard(expected)
    const pieces: Uint8Array[] = []
    for await (const piece of source instanceof Uint8Array ? [source] : source) {
      guard.add(piece.byteLength)
      if (totalBytes + guard.sizeBytes > bytesMax)
        throw new MeshError(
          'MESH0503',
          `no space left: the store holds ${totalBytes} of at most ${bytesMax} bytes`,
        )
      pieces.push(new Uint8Array(piece))
    }
    const bytes = concatBytes(pieces, guard.sizeBytes)
    const ref = refOfBytes(bytes)
    checkDigest(ref, expected)
    if (!blobs.has(ref.digest)) totalBytes += ref.size
    blobs.set(ref.digest, bytes)
    return ref
  }

  const putFile: BlobStore['putFile'] = async (path, { move }) => {
    const { ref } = await hashFile(path)
    await put(await readFile(path), ref)
    if (move) await rm(path)
    return ref
  }

  return {
    has: async (digest) => blobs.has(digest),
    sizeOf: async (digest) => blobs.get(digest)?.byteLength,
    missing: async (refs) =>
      [...new Map(refs.map((ref) => [ref.digest, ref])).values()].filter(
        ({ digest }) => !blobs.has(digest),
      ),
    async open(digest, range = {}) {
      const bytes = blobs.get(digest)
      if (bytes === undefined) return undefined
      const start = range.offsetBytes ?? 0
      const part = bytes.subarray(start, start + (range.lengthBytes ?? Infinity))
      return {
        sizeBytes: bytes.byteLength,
        async *[Symbol.asyncIterator]() {
          for (let at = 0; at < part.byteLength; at += PIECE_BYTES)
            yield part.slice(at, at + PIECE_BYTES)
        },
        [Symbol.asyncDispose]: async () => {},
      }
    },
    async read(digest, readBytesMax) {
      const bytes = blobs.get(digest)
      if (bytes !== undefined && bytes.byteLength > readBytesMax)
        throw new MeshError(
          'MESH0211',
          `blob ${digest} has ${bytes.byteLength} bytes, at most ${readBytesMax} are read at once`,
        )
      return bytes?.slice()
    },
    pathOf: async () => undefined,
    put,
    async putMany(source, putOptions) {
      const directory = await mkdtemp(join(tmpdir(), 'mesh-staging-'))
      try {
        return await takeBlobStream(
          {
            workers: inlineFileWorkers(),
            newTemporary: () => join(directory, 'files'),
            reuse: () => undefined,
            reserve: async () => new DisposableStack(),
            makeRoom: async () => {},
            retainer: () => ({ add() {}, [Symbol.dispose]() {} }),
            async commit(files) {
              for (const { path, ref } of files) await put(await readFile(path), ref)
            },
          },
          source,
          putOptions,
        )
      } finally {
        await rm(directory, { recursive: true })
      }
    },
    putFile,
    async putNixObject(path, { scan }) {
      const directory = await mkdtemp(join(tmpdir(), 'mesh-staging-'))
      const place = { temporary: join(directory, 'files'), move: false, mode: 0o444 }
      const input = { path, scan, timeSeconds: 1, ...place }
      const job = inlineFileWorkers().start('take-store-object', input)
      try {
        for (;;) {
          const step = await job.next()
          if (step.kind === 'result') return step.result
          for (const file of step.yielded) await put(await readFile(file.path), file.ref)
        }
      } finally {
        await rm(directory, { recursive: true })
      }
    },
    putTree: (path) =>
      ingest(
        {
          file: (file) => putFile(file, { move: true }),
          async tree(ref, bytes) {
            await put(bytes, ref)
          },
        },
        path,
      ),
    async delete(digest) {
      const bytes = blobs.get(digest)
      totalBytes -= bytes?.byteLength ?? 0
      return blobs.delete(digest)
    },
    stats: () => ({ count: blobs.size, bytes: totalBytes }),
    async *list() {
      for (const [digest, bytes] of blobs) yield { digest, size: bytes.byteLength, usedAtWallMs: 0 }
    },
    [Symbol.asyncDispose]: async () => {},
  }
}
