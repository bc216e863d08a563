/**
 * The pure rules for entries of named caches. `mergeCacheEntries` is commutative, associative and idempotent, so replicas that see
 * the same entries in any order end with the same ones.
 */
import type { CatalogCache } from '../../wire/caches/cache-catalog.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'

/** Disk block size. Values count as whole blocks against a quota, which also bounds the number of entries. */
const BLOCK_BYTES = 4096

export const quotaCostOf = (sizeBytes: number): number =>
  Math.max(1, Math.ceil(sizeBytes / BLOCK_BYTES)) * BLOCK_BYTES

/** Returns whether `name` matches the writer; `ann` also matches `ann/local`. */
export const matchesWriter = (name: string, writer: string): boolean =>
  writer === name || writer.startsWith(`${name}/`)

export const isCacheEntryCleared = (
  { writer, version }: CacheEntry,
  { cleared }: CatalogCache,
): boolean => cleared.some((mark) => version < mark.version && matchesWriter(mark.writer, writer))

export const isCacheEntryLive = (
  entry: CacheEntry,
  cache: CatalogCache,
  nowWallMs: number,
): boolean => nowWallMs - entry.usedAtWallMs < cache.ageMs && !isCacheEntryCleared(entry, cache)

/** Merges two entries for a key: the last write wins, then the last use. Returns `known` on a tie. */
export function mergeCacheEntries(known: CacheEntry, told: CacheEntry): CacheEntry {
  const order =
    told.writtenAtWallMs - known.writtenAtWallMs ||
    compare(told.blob.digest, known.blob.digest) ||
    compare(told.writer, known.writer) ||
    told.version - known.version ||
    told.usedAtWallMs - known.usedAtWallMs
  return order > 0 ? told : known
}

const compare = (a: string, b: string): number => (a < b ? -1 : Number(a > b))
