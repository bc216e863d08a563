/** A named cache behind the Remote Execution API, for calls that have its name as their instance name. */
import type { BlobStore } from '../../store/blob-store.ts'
import { checkDigest } from '../../store/check-digest.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { casKey, countFailedWrite, findResultBlobs } from '../cache/bazel-results.ts'
import { assertWriteAllowed, receiveValue, type NamedCacheHandle } from '../cache/open-cache.ts'
import type { ClientCasAccess } from './blob-methods.ts'
import type { EncodedActionResult } from './local-result-cache.ts'
import { readStoredMessage } from './stored-blobs.ts'

interface Deps {
  readonly store: BlobStore
  readonly cache: NamedCacheHandle
}

/** Returns the `ActionResult` that was uploaded to the cache. Any failure is a miss. */
export async function findResult(
  deps: Deps,
  action: Digest,
): Promise<EncodedActionResult | undefined> {
  const { store, cache } = deps
  const find = async (): Promise<EncodedActionResult | undefined> => {
    const [value] = await cache.find([`ac/${action}`], { isRead: true })
    const refs = value && (await findResultBlobs(deps, value.blob))
    const bytes = value && refs && (await readStoredMessage(store, value.blob))
    return refs && bytes && { bytes, refs }
  }
  return find().catch(() => undefined)
}

/** Returns a view of only the cache's blobs, for one call of a client with no other permissions. */
export function cacheScopedCas(deps: Deps): ClientCasAccess {
  const { store, cache } = deps
  const sizes = new Map<Digest, number | undefined>()
  const look = async (digests: readonly Digest[], isRead: boolean): Promise<void> => {
    const found = await cache.find(digests.map(casKey), { isRead })
    for (const [at, digest] of digests.entries()) sizes.set(digest, found[at]?.blob.size)
  }
  return {
    store: {
      async sizeOf(digest) {
        if (!sizes.has(digest)) await look([digest], false)
        return sizes.get(digest)
      },
      async missing(refs) {
        await look(
          refs.map(({ digest }) => digest),
          false,
        )
        return refs.filter(({ digest }) => sizes.get(digest) === undefined)
      },
      async open(digest, range) {
        await look([digest], true)
        const reader = sizes.get(digest) === undefined ? undefined : await store.open(digest, range)
        cache.count('bazel', { readBytes: reader?.sizeBytes ?? 0 })
        return reader
      },
      put: (source, expected) =>
        countFailedWrite(cache, async () => {
          assertWriteAllowed(cache, expected?.size ?? 0)
          const blob = await receiveValue(deps, source, expected?.digest)
          checkDigest(blob, expected)
          await cache.put([[casKey(blob.digest), { blob }]])
          cache.count('bazel', { writtenBytes: blob.size })
          return blob
        }),
    },
    obtain: async () => false,
    gather: async () => false,
  }
}
