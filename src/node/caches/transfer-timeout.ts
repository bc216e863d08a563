/** Limits how long a cache client waits for values from another node. The transfer continues after the timeout. */
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { formatDuration } from '../../base/units.ts'
import type { BlobRef } from '../../wire/core/digest.ts'

/** Minimum transfer timeout; below the 10 s after which ccache gives up. */
const WAIT_MS_MIN = 4_000
/** Maximum transfer timeout; below the 30 s after which Gradle and Turborepo give up. */
export const TRANSFER_WAIT_MS_MAX = 25_000
const BYTES_PER_MS = 10_000

/** Throws MESH0505 if the transfer of these blobs takes too long. */
export async function withTransferTimeout<T>(
  clock: Clock,
  blobs: readonly BlobRef[],
  transfer: Promise<T>,
): Promise<T> {
  const sizeBytes = blobs.reduce((sum, { size }) => sum + size, 0)
  const limitMs = Math.min(TRANSFER_WAIT_MS_MAX, WAIT_MS_MIN + Math.round(sizeBytes / BYTES_PER_MS))
  const late = (): Error =>
    new MeshError(
      'MESH0505',
      `the value did not come from another node within ${formatDuration(limitMs)}`,
    )
  using limit = deadline(clock, limitMs, late)
  return await raceWithAbort(transfer, limit.signal)
}
