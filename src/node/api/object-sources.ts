/** Blob sources of the Nix binary cache. An endpoint first tries other endpoints and keepers, without the root. */
import type { NixObjectStoreDeps } from '../../gateway/nix/store-objects.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { EndpointLinks } from '../caches/endpoint-links.ts'

interface Deps {
  readonly store: BlobStore
  readonly blobs: BlobTransfers
  readonly endpointLinks: EndpointLinks
}

type Sources = Pick<
  NixObjectStoreDeps,
  'obtain' | 'obtainBlob' | 'announce' | 'sizeAtEndpoints' | 'mayFetchLater'
>

export function binaryCacheBlobSources(
  { store, blobs, endpointLinks }: Deps,
  { isEndpoint }: { readonly isEndpoint: boolean },
): Sources {
  endpointLinks.handle('size', ({ digest }) => store.sizeOf(digest))
  const isMissing = async (ref: BlobRef): Promise<boolean> =>
    (await store.missing([ref])).length > 0
  const obtain: Sources['obtain'] = (entry, signal) =>
    blobs.obtain([entry], { peers: endpointLinks.records, signal })
  return {
    obtain,
    async obtainBlob({ digest, size }, signal) {
      if (await isMissing({ digest, size }))
        await obtain({ kind: 'file', digest, size, executable: false }, signal)
    },
    announce: ({ digest, size }) => blobs.index.announcer.add(digest, size, 'root'),
    sizeAtEndpoints: async (digest) => (await endpointLinks.callAll({ kind: 'size', digest }))[0],
    // Except on endpoints, fetch content only when it is read: a laptop must not download every path that Nix queries.
    mayFetchLater: async (ref, signal) =>
      !isEndpoint && (await isMissing(ref)) && (await blobs.isHeld(ref, signal)),
  }
}
