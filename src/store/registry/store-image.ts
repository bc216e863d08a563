/**
 * Downloads the layers of an image and stores its tree. Contents wait in a nameless file until every digest has been
 * checked, so a pull that fails or is killed before that leaves nothing in the store.
 */
import { describeImage, type ImageDescription } from '../../files/image/describe.ts'
import { ImageTarReader } from '../../files/image/image-tar-reader.ts'
import { SkippedFiles } from '../../files/image/skipped-files.ts'
import { ImageSpool } from '../../files/image/spool.ts'
import type { IngestedBlob } from '../../files/ingest.ts'
import type { OciBlob } from '../../files/oci/content.ts'
import type { ContainerImage } from '../../files/oci/manifests.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { PullProgress } from '../../wire/images/image-pull.ts'
import type { PutImageRequest } from '../../wire/images/images.ts'
import { blobOf } from '../../wire/core/tree.ts'
import type { FsBlobStore } from '../fs-blob-store.ts'
import { blobReadFunctionOf } from '../read-blob.ts'

/** Maximum number of entries in a pulled image. Lower than for `mesh image put`, as the daemon holds them in memory. */
const PULLED_ENTRIES_MAX = 1_000_000
const PULLED_PATH_BYTES_MAX = 128 * 1024 * 1024
/** Number of blobs stored concurrently, so that they share one index write. */
const PUTS_AT_ONCE = 8
/** Largest blob that is stored from memory; larger blobs are streamed. */
const WHOLE_BYTES_MAX = 256 * 1024

export interface StoreImageDeps {
  readonly store: Pick<FsBlobStore, 'put' | 'open' | 'reserve' | 'retainers'>
  /** A temporary directory on the store's disk. */
  readonly temporary: string
}

/** A pulled image, whose tree is protected from eviction until this object is disposed. */
export interface StoredImage extends Disposable {
  readonly described: ImageDescription & Pick<PutImageRequest, 'env'>
  readonly warnings: readonly string[]
}

/** Updates `progress` as it goes. Throws MESH0503 if the image does not fit, and the errors of `ImageTarReader.unpack`. */
export async function storeImage(
  { store, temporary }: StoreImageDeps,
  image: ContainerImage,
  { progress, signal }: { readonly progress: PullProgress; readonly signal: AbortSignal },
): Promise<StoredImage> {
  using reserved = new DisposableStack()
  using spool = new ImageSpool({
    directory: temporary,
    async admit(sizeBytes) {
      signal.throwIfAborted()
      reserved.use(await store.reserve(sizeBytes))
    },
  })
  const files = new Map<Digest, IngestedBlob>()
  const listings = new Map<Digest, Uint8Array>()
  const reader = new ImageTarReader(
    {
      upload: {
        add: (blob) => void files.set(blob.ref.digest, blob),
        addBytes: (digest, bytes) => void listings.set(digest, bytes),
      },
      leftOut: new SkippedFiles(),
      progress: { add: () => void progress.fileCount++ },
      spool,
    },
    { entriesMax: PULLED_ENTRIES_MAX, pathBytesMax: PULLED_PATH_BYTES_MAX, refusesPrograms: true },
  )
  progress.step = 'downloading'
  const layers = image.layers.map((layer) => counted(layer, progress))
  const { entry, env = {}, system, warnings } = await reader.unpack({ ...image, layers })

  progress.step = 'storing'
  // From here on, each blob reserves its own disk space.
  reserved.dispose()
  using held = new DisposableStack()
  // A retainer protects only blobs reachable through stored listings, so store those first, top down.
  for (const [digest, bytes] of [...listings].toReversed()) {
    signal.throwIfAborted()
    await store.put(bytes, { digest, size: bytes.byteLength })
  }
  const top = blobOf(entry)
  if (top !== undefined) held.use(store.retainers.use([{ ...top, kind: 'dir' }]))
  await mapLimited([...files.values()], PUTS_AT_ONCE, async ({ ref, open }) => {
    signal.throwIfAborted()
    await store.put(ref.size > WHOLE_BYTES_MAX ? open() : await collectBytes(open(), ref.size), ref)
  })
  const described = await describeImage(
    blobReadFunctionOf(store),
    entry,
    undefined,
    system ?? 'any',
  )
  const retainer = held.move()
  return {
    described: { ...described, ...(Object.keys(env).length === 0 ? {} : { env }) },
    warnings,
    [Symbol.dispose]: () => retainer.dispose(),
  }
}

const counted = (layer: OciBlob, progress: PullProgress): OciBlob => ({
  ...layer,
  async *open() {
    for await (const piece of layer.open()) {
      progress.receivedBytes += piece.byteLength
      yield piece
    }
  },
})
