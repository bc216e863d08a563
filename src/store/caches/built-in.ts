/**
 * The caches that every mesh has: signed results, and the paths of Nix and Guix. Their entries carry the value inline, and
 * only one node writes each of these caches. Its signature covers the time of the write, so a replica can neither forge an
 * entry nor put a replaced one ahead of its successor.
 */
import { MeshError } from '../../base/errors.ts'
import type { CatalogCache } from '../../wire/caches/cache-catalog.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import { decodeObject } from '../../wire/codec/cbor.ts'
import { sha256, type BlobRef } from '../../wire/core/digest.ts'
import { decodeUnverifiedResult, decodeSignedResult } from '../../wire/jobs/result.ts'
import { signBytes, signBytesAsync, verifyBytes, type Signer } from '../../wire/core/signature.ts'
import { NixPathIndexEntry } from '../../wire/jobs/nix-object-messages.ts'
import { quotaCostOf } from './entry-rules.ts'

export type BuiltInKind = 'results' | 'paths'

/** The action cache has room for at least this many entries. Each takes about 1 KiB, and a Nix or Guix path a third of that. */
const CACHED_RESULTS_MIN = 1_000_000
/** A larger store gets one entry for this much of its capacity, which is less than most results have in outputs. */
const BYTES_PER_RESULT = 64 * 1024
const PATHS_PER_RESULT = 2
/** Largest batch signed on the main thread. Waking other threads costs as much as a few signatures. */
const SIGNED_HERE_MAX = 16

export interface BuiltInCache extends CatalogCache {
  /** The peer id of the node that signs the entries. */
  readonly signer: string
}
export type BuiltInCaches = Readonly<Record<BuiltInKind, BuiltInCache>>

/**
 * Derives the cache ids from the signer, so entries written by a disconnected node stay separate from the root's. The
 * quotas follow the capacity of this node's store. Evictions are not replicated, so replicas may differ in size.
 */
export function builtInCachesOf(signer: string, capacityBytes = 0): BuiltInCaches {
  const resultsMax = Math.max(CACHED_RESULTS_MIN, Math.floor(capacityBytes / BYTES_PER_RESULT))
  const cacheOf = (kind: BuiltInKind, countMax: number): BuiltInCache => ({
    id: kind.charAt(0) + sha256(signer).slice(0, 11),
    name: `mesh.${kind}`,
    quotaBytes: countMax * quotaCostOf(0),
    ageMs: Number.MAX_SAFE_INTEGER,
    cleared: [],
    signer,
  })
  return {
    results: cacheOf('results', resultsMax),
    paths: cacheOf('paths', PATHS_PER_RESULT * resultsMax),
  }
}

export const isBuiltIn = (cache: CatalogCache): cache is BuiltInCache => 'signer' in cache

export function signedBytesOf({ cache, key, group, writtenAtWallMs, inline }: CacheEntry): Buffer {
  const head = `mesh cache entry v1\0${cache} ${key} ${group ?? ''} ${writtenAtWallMs}\0`
  return Buffer.concat([Buffer.from(head), inline ?? new Uint8Array()])
}

export function isSignedBy(entry: CacheEntry, peerId: string): boolean {
  const { signature } = entry
  return signature !== undefined && verifyBytes({ peerId, signature }, signedBytesOf(entry))
}

export function signEntries(entries: readonly CacheEntry[], signer: Signer): Promise<CacheEntry[]> {
  return Promise.all(
    entries.map(async (entry) => {
      const bytes = signedBytesOf(entry)
      const { signature } =
        entries.length > SIGNED_HERE_MAX
          ? await signBytesAsync(signer, bytes)
          : signBytes(signer, bytes)
      return { ...entry, signature }
    }),
  )
}

export type ReferencedBlob = BlobRef & { readonly kind: 'file' | 'dir' }

/** Returns the blobs that a cache hit on this entry needs, and their builder's peer id. Does not verify the entry. */
export function blobsReferencedBy({ cache, blob, group, inline }: CacheEntry): {
  readonly blobs: readonly ReferencedBlob[]
  readonly builder?: string
} {
  if (inline === undefined) return { blobs: [{ kind: 'file', ...blob }] }
  try {
    if (cache.startsWith('p')) {
      const { path, closure, isDropped } = decodeObject(
        NixPathIndexEntry,
        inline,
        'indexed store path',
      )
      if (isDropped) return { blobs: [] }
      return { blobs: [{ kind: path.endsWith('.drv') ? 'file' : 'dir', ...closure }] }
    }
    // Entries without a `group` are tombstones and the list of invalidated results, which reference no blobs.
    if (group === undefined) return { blobs: [] }
    const { outputs, log, builder } = decodeUnverifiedResult(decodeSignedResult(inline))
    const blobs = Object.values(outputs).flatMap((output): ReferencedBlob[] =>
      output.kind === 'symlink'
        ? []
        : [{ kind: output.kind, digest: output.digest, size: output.size }],
    )
    return { blobs: [...blobs, { kind: 'file', ...log }], builder: builder.peerId }
  } catch (error) {
    if (error instanceof MeshError) return { blobs: [] }
    throw error
  }
}
