/** Status views of the mirrors that a node uses, and the pull-through cache of a node with the `mirror` role. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { BlobSource } from '../../store/blob-source.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { openPullThrough, type PullThrough } from '../../store/mirror/pull-through.ts'
import { awaitWithTimeout } from '../../store/stall-limit.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { MirrorView } from '../../wire/blobs/mirrors.ts'
import type { BlobLocations } from '../../wire/work/work-messages.ts'
import type { BlobTransfers } from './blobs.ts'

/** Timeout for locating a blob on peers; after it, peers are skipped. */
const LOCATE_MS = 2_000

export function mirrorViews(
  { mirrors, health }: Pick<BlobTransfers, 'mirrors' | 'health'>,
  clock: Clock,
): MirrorView[] {
  return mirrors.map((mirror) => {
    const report = health.report(mirror, clock.nowMs())
    const { reason, suspendedMs, firstByteMs, bytesPerS, ...counts } = report
    return {
      ...counts,
      url: mirror.name,
      reason: reason ?? null,
      until: suspendedMs === 0 ? null : new Date(clock.wallMs() + suspendedMs).toISOString(),
      latencyMs: rounded(firstByteMs),
      bytesPerS: rounded(bytesPerS),
    }
  })
}

const rounded = (value: number | undefined): number | null =>
  value === undefined ? null : Math.round(value)

/** Opens the pull-through cache of a `mirror` node, which tries the local store, then peers, then upstream mirrors. */
export function openPullThroughCache(
  deps: {
    readonly clock: Clock
    readonly log: Logger
    readonly store: FsBlobStore
    readonly reserve: (sizeBytes: number) => Promise<Disposable>
    readonly skipChunking: (digest: Digest) => Disposable
    readonly blobs: Pick<BlobTransfers, 'mirrors' | 'health' | 'sourcesOf' | 'obtain'>
    readonly locate: (refs: BlobRef[], signal: AbortSignal) => Promise<Pick<BlobLocations, 'peers'>>
  },
  options: { readonly directory: string },
): PullThrough {
  const { clock, log, store, reserve, skipChunking, blobs } = deps
  const located = async (digest: Digest, signal: AbortSignal): Promise<readonly BlobSource[]> => {
    try {
      const { peers } = await awaitWithTimeout(
        clock,
        deps.locate([{ digest, size: 0 }], signal),
        LOCATE_MS,
        () => new Error(`no answer in ${LOCATE_MS} ms`),
      )
      // Skip other mirror nodes: two mirrors that query each other would deadlock.
      return blobs.sourcesOf(peers.filter(({ roles }) => !roles.includes('mirror')))
    } catch (error) {
      signal.throwIfAborted()
      log.debug({ err: error, digest }, 'blob could not be located')
      return []
    }
  }
  return openPullThrough(
    {
      store,
      reserve,
      skipChunking,
      clock,
      log,
      health: blobs.health,
      stages: (digest, signal) => [() => located(digest, signal), async () => blobs.mirrors],
      obtain: (ref, signal) =>
        blobs.obtain([{ kind: 'file', ...ref, executable: false }], { peers: [], signal }),
    },
    options,
  )
}
