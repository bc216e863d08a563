/**
 * Bazel's results in a named cache, over HTTP and gRPC alike: `ac/HEX` holds an `ActionResult`, and `cas/HEX` each blob
 * that it names. Bazel downloads most outputs late or never, and fails if one is gone by then. So a result is a hit only
 * while the cache has all of its blobs, and the hit counts as their use.
 */
import { hasCode, MeshError } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { EMPTY_DIGEST, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { Message } from '../grpc/protobuf.ts'
import { listReferencedBlobs } from '../reapi/named-blobs.ts'
import { readStoredMessage } from '../reapi/stored-blobs.ts'
import { assertWriteAllowed, receiveValue, type NamedCacheHandle } from './open-cache.ts'
import type { CacheValue } from '../../wire/caches/cache-messages.ts'

/**
 * The blobs that a result names; undefined if the cache lacks one of them. The result is in the store, and `prefix` is the
 * part of the client's URL between the cache and `ac/`.
 */
export async function findResultBlobs(
  { store, cache }: { readonly store: Pick<BlobStore, 'read'>; readonly cache: NamedCacheHandle },
  result: BlobRef,
  prefix = '',
): Promise<BlobRef[] | undefined> {
  const hasAll = async (refs: readonly BlobRef[], isRead: boolean): Promise<boolean> => {
    const named = refs.filter(({ digest }) => digest !== EMPTY_DIGEST)
    const keys = named.map(({ digest }) => `${prefix}cas/${digest}`)
    const found = await cache.find(keys, { isRead })
    return named.every(({ size }, at) => found[at]?.blob.size === size)
  }
  const read = async (ref: BlobRef): Promise<Uint8Array> => {
    const isHere = ref === result || (await hasAll([ref], true))
    const bytes = isHere ? await readStoredMessage(store, ref) : undefined
    if (bytes === undefined) throw new MeshError('MESH0501', `the cache lacks ${ref.digest}`)
    return bytes
  }
  try {
    const outputs = await listReferencedBlobs(new Message(await read(result)), read)
    return (await hasAll(outputs, false)) ? outputs : undefined
  } catch (error) {
    if (hasCode(error, 'MESH0501')) return undefined
    throw error
  }
}

export const casKey = (digest: Digest): string => `cas/${digest}`

/** Writes a result to the cache, together with the blobs `refs`, which must be in the store. */
export async function putResult(
  deps: { readonly store: BlobStore; readonly cache: NamedCacheHandle },
  key: string,
  {
    bytes,
    refs,
    headers,
  }: { readonly bytes: Uint8Array; readonly refs: readonly BlobRef[] } & Pick<
    CacheValue,
    'headers'
  >,
): Promise<void> {
  const { cache } = deps
  await countFailedWrite(cache, async () => {
    for (const { size } of refs) assertWriteAllowed(cache, size)
    const result = await receiveValue(deps, bytes, undefined)
    const blobs = refs.filter(({ digest }) => digest !== EMPTY_DIGEST)
    await cache.put([
      ...blobs.map(({ digest, size }) => [casKey(digest), { blob: { digest, size } }] as const),
      [key, { blob: result, ...(headers && { headers }) }],
    ])
    const writtenBytes = blobs.reduce((sum, { size }) => sum + size, result.size)
    cache.count('bazel', { writes: 1, writtenBytes })
  })
}

export async function countFailedWrite<T>(
  cache: NamedCacheHandle,
  write: () => Promise<T>,
): Promise<T> {
  try {
    return await write()
  } catch (error) {
    cache.count('bazel', { refused: 1 })
    throw error
  }
}
