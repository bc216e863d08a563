/**
 * Bazel's results in a named cache, over HTTP and gRPC alike: `ac/HEX` holds an `ActionResult`, and `cas/HEX` each blob
 * that it names. Bazel downloads most outputs late or never, and fails if one is gone by then. So a result is a hit only
 * while the cache has all of its blobs, and the hit counts as their use.
 */
import { hasCode, MeshError } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { EMPTY_DIGEST, type BlobRef } from '../../wire/digest.ts'
import { Message } from '../grpc/protobuf.ts'
import { blobsNamedBy } from '../reapi/named-blobs.ts'
import { readStored } from '../reapi/stored-blobs.ts'
import type { OpenCache } from './open-cache.ts'

/**
 * The blobs that a result names; undefined if the cache lacks one of them. The result is in the store, and `prefix` is the
 * part of the client's URL between the cache and `ac/`.
 */
export async function outputsOf(
  { store, cache }: { readonly store: Pick<BlobStore, 'read'>; readonly cache: OpenCache },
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
    const bytes = isHere ? await readStored(store, ref) : undefined
    if (bytes === undefined) throw new MeshError('MESH0501', `the cache lacks ${ref.digest}`)
    return bytes
  }
  try {
    const outputs = await blobsNamedBy(new Message(await read(result)), read)
    return (await hasAll(outputs, false)) ? outputs : undefined
  } catch (error) {
    if (hasCode(error, 'MESH0501')) return undefined
    throw error
  }
}
