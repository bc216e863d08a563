/** A named cache as one authenticated client may use it. The HTTP and gRPC servers see nothing else of the mesh. */
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { checkDigest } from '../../store/check-digest.ts'
import type { CacheValue } from '../../wire/caches/cache-messages.ts'
import type { CacheClientKind, Traffic } from '../../wire/caches/caches.ts'
import { Hasher, type BlobRef, type Digest } from '../../wire/core/digest.ts'

export interface CacheRights {
  readonly name: string
  readonly user: string
  readonly mayWrite: boolean
  readonly valueBytesMax: number
}

export interface NamedCacheHandle extends CacheRights {
  /**
   * Looks up keys and marks them as used. `isRead` also fetches their blobs into the local store; a value that does not
   * arrive in time is a miss. Throws if the cache is unreachable.
   */
  find(
    keys: readonly string[],
    how: { readonly isRead: boolean },
  ): Promise<(CacheValue | undefined)[]>
  /** Writes entries. Their blobs must be in the local store, and `assertWriteAllowed` must have passed. */
  put(values: readonly (readonly [key: string, value: CacheValue])[]): Promise<void>
  count(tool: CacheClientKind, traffic: Partial<Traffic>): void
}

/** Throws MESH0603 for a client that may only read, and MESH0211 for a value that is too large. */
export function assertWriteAllowed(cache: CacheRights, sizeBytes: number): void {
  const { name, user, mayWrite, valueBytesMax } = cache
  if (!mayWrite)
    throw new MeshError('MESH0603', `${user} may only read the cache ${name}`, {
      hints: [`an operator makes a token that writes: mesh token pass --cache ${name} --write`],
    })
  if (sizeBytes > valueBytesMax)
    throw new MeshError(
      'MESH0211',
      `the value has ${formatSize(sizeBytes)}, and the cache ${name} takes at most ${formatSize(valueBytesMax)}`,
    )
}

/**
 * Stores a value that a client sends. All bytes are read even if the store has the blob: a client that only knew a
 * digest could otherwise read any blob of the mesh through its cache. Throws MESH0502 if they do not have `digest`.
 */
export function receiveValue(
  { store, cache }: { readonly store: Pick<BlobStore, 'put'>; readonly cache: NamedCacheHandle },
  source: Uint8Array | AsyncIterable<Uint8Array>,
  digest: Digest | undefined,
): Promise<BlobRef> {
  async function* checked(): AsyncGenerator<Uint8Array> {
    const hasher = digest && new Hasher()
    let size = 0
    for await (const bytes of source instanceof Uint8Array ? [source] : source) {
      size += bytes.byteLength
      assertWriteAllowed(cache, size)
      hasher?.update(bytes)
      yield bytes
    }
    if (hasher && digest) checkDigest({ digest: hasher.digest(), size }, { digest, size })
  }
  return store.put(checked())
}
