/** Decides whether a blob may be removed (docs/blob-path.md). Pure; `planSpace` decides how much is removed. */

/** Granularity of last-use times, so that most reads cause no write. */
export const USED_RESOLUTION_MS = 60_000
/** Covers at least a minute after each use. */
const JUST_USED_MS = 2 * USED_RESOLUTION_MS

/** Why a blob stays, strongest reason first; an `idle` one may go. `leased` means that it has a retainer. */
export type RetentionClass = 'pinned' | 'leased' | 'recent' | 'idle'

export interface BlobFacts {
  readonly holder: 'pinned' | 'leased' | undefined
  readonly usedAtMs: number
}

export type RemovalPurpose =
  /** A write needs the space now, or other nodes have taken the blob over. */
  | { readonly kind: 'space' | 'moved' }
  /** Space for later writes. */
  | { readonly kind: 'headroom' }
  /** A cache no longer names the blob. The newest blobs may be about to get a retainer. */
  | { readonly kind: 'unused'; readonly newestSinceMs: number }
  | { readonly kind: 'gc'; readonly recentMs: number }

/** All times are on the clock of last uses. */
export function retentionOf(
  { holder, usedAtMs }: BlobFacts,
  purpose: RemovalPurpose,
  nowMs: number,
): RetentionClass {
  if (holder !== undefined) return holder
  if (purpose.kind === 'space' || purpose.kind === 'moved') return 'idle'
  if (purpose.kind === 'unused' && usedAtMs < purpose.newestSinceMs) return 'idle'
  const recentMs = purpose.kind === 'gc' ? purpose.recentMs : JUST_USED_MS
  return nowMs - usedAtMs < recentMs ? 'recent' : 'idle'
}
