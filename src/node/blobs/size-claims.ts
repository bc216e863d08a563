/** Answers the coordinator's question which size a blob has in this node's store, and at its mirrors. Downloads nothing. */
import { deadline, type Clock } from '../../base/clock.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { SIZE_QUERY_TIMEOUT_MS, SourceError, type BlobSource } from '../../store/blob-source.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { HEDGE_MS_MAX, type SourceHealth } from '../../store/fetch/source-health.ts'
import { asSourceError } from '../../store/fetch/source-queue.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { MIRROR_SIZES_MAX, type SizeClaims } from '../../wire/blobs/blob-size.ts'

/** A graph may have many inputs, and each would wait for a dead mirror. */
const DOUBTFUL_MS = 4 * HEDGE_MS_MAX

interface Deps {
  readonly clock: Clock
  readonly store: Pick<BlobStore, 'sizeOf'>
  readonly health: SourceHealth
  readonly mirrors: readonly BlobSource[]
}

/** Asks all mirrors, since the first may be wrong. */
export async function sizeClaimsOf(
  deps: Deps,
  digest: Digest,
  signal: AbortSignal,
): Promise<SizeClaims> {
  const [stored, ...told] = await Promise.all([
    deps.store.sizeOf(digest),
    ...deps.mirrors.map((mirror) => sizeAt(deps, mirror, digest, signal)),
  ])
  const mirrored = [...new Set(told.filter((size) => size !== undefined))]
  return { ...(stored !== undefined && { stored }), mirrored: mirrored.slice(0, MIRROR_SIZES_MAX) }
}

async function sizeAt(
  { clock, health }: Deps,
  mirror: BlobSource,
  digest: Digest,
  signal: AbortSignal,
): Promise<number | undefined> {
  if (mirror.sizeOf === undefined || health.isBanned(mirror, clock.nowMs())) return undefined
  const limitMs = health.isDoubtful(mirror) ? DOUBTFUL_MS : SIZE_QUERY_TIMEOUT_MS
  const stalled = (): SourceError => new SourceError('stalled', `did not answer for ${limitMs} ms`)
  using limit = deadline(clock, limitMs, stalled, signal)
  try {
    const size = await raceWithAbort(mirror.sizeOf(digest, { signal: limit.signal }), limit.signal)
    health.noteGood(mirror)
    return size
  } catch (error) {
    signal.throwIfAborted()
    const { reason, message } = asSourceError(error)
    health.note(mirror, reason, clock.nowMs(), message)
    return undefined
  }
}
