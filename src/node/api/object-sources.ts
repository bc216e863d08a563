/** Blob sources of the Nix binary cache. An endpoint first tries other endpoints and keepers, without the root. */
import { hasCode } from '../../base/errors.ts'
import { blobOf } from '../../wire/core/tree.ts'
import type { NixObjectsDeps } from '../../gateway/nix/nix-objects.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { isBlobEntry } from '../../store/incomplete-entries.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { EndpointLinks } from '../caches/endpoint-links.ts'

interface Deps {
  readonly store: FsBlobStore
  readonly blobs: BlobTransfers
  readonly endpointLinks: EndpointLinks
}

type Sources = Pick<
  NixObjectsDeps,
  'obtain' | 'obtainBlob' | 'announce' | 'sizeAtEndpoints' | 'mayFetchLater'
>

export function binaryCacheBlobSources(
  { store, blobs, endpointLinks }: Deps,
  { isEndpoint }: { readonly isEndpoint: boolean },
): Sources {
  endpointLinks.handle('size', ({ digest }) => store.sizeOf(digest))
  const isMissing = async (ref: BlobRef): Promise<boolean> =>
    (await store.missing([ref])).length > 0
  const obtain: Sources['obtain'] = async (entry, signal, within) => {
    const ref = blobOf(entry)
    const peers = endpointLinks.records
    // Only the root knows the holders of a tree. An endpoint must work without it, and local content needs none.
    if (within === undefined || isEndpoint || ref === undefined || !(await isMissing(ref)))
      try {
        return await blobs.obtain([entry], { peers, signal })
      } catch (error) {
        if (within === undefined || !hasCode(error, 'MESH0501')) throw error
      }
    return blobs.obtainWithin(entry, within, { peers, signal })
  }
  return {
    obtain,
    async obtainBlob({ digest, size }, signal, within) {
      if (!(await isMissing({ digest, size }))) return
      // A node that has only some blobs of a tree must not announce them: others would look for the whole tree there.
      if (within !== undefined && !isEndpoint)
        await blobs.obtainFromTree([{ digest, size }], within, signal)
      else await obtain({ kind: 'file', digest, size, executable: false }, signal, within)
    },
    announce: ({ digest, size }) => blobs.index.announcer.add(digest, size, 'root'),
    sizeAtEndpoints: async (digest) => (await endpointLinks.callAll({ kind: 'size', digest }))[0],
    // Except on endpoints, fetch content only when it is read: a laptop must not download every path that Nix queries.
    mayFetchLater: async ({ entry, nar }, signal, within) =>
      !isEndpoint &&
      isBlobEntry(entry) &&
      nar.sizeBytes <= store.space().writeBytesMax &&
      (await isMissing(entry)) &&
      (await blobs.isHeld(entry, signal, within?.digest)),
  }
}
