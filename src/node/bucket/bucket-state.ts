/** Describes a store node's bucket for `mesh status` and `mesh du`. */
import { MeshError, messageOf } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { formatSize, plural } from '../../base/units.ts'
import type { BucketWriter } from '../../store/bucket/bucket-writer.ts'
import { protectedBytesOf, usedBytesOf } from '../../store/bucket/collect-plan.ts'
import { PROBLEM_CHARS_MAX, type BucketState } from '../../wire/blobs/bucket.ts'
import type { BucketHoldController } from './hold-controller.ts'
import type { OpenBucket } from './open-bucket.ts'

/** Damage and oversized blobs are reported for this long after they were found. */
const REPORTED_MS = 24 * 3600_000

interface Facts {
  readonly node: string
  readonly nowMs: number
  readonly holds: BucketHoldController
  readonly failure: unknown
  readonly tooLarge: BucketWriter['tooLarge']
  /** Number of items waiting to be saved, excluding pins and images. */
  readonly waiting: number
}

export function bucketState(bucket: OpenBucket, facts: Facts): BucketState {
  const { objects, view, quota } = bucket
  const { node, holds, waiting } = facts
  return {
    node,
    url: objects.url,
    isLoaded: view.refreshedAtMs !== undefined,
    objects: view.objectCount,
    usedBytes: usedBytesOf(view),
    quotaBytes: quota.ownBytes,
    heldBytes: protectedBytesOf(view),
    pins: holds.held('pin').length,
    images: holds.held('image').length,
    waiting: waiting + holds.unsaved.length,
    requests: objects.requestCount,
    problems: problemsOf(bucket, facts).map((problem) =>
      truncateText(`${node}: ${problem}`, PROBLEM_CHARS_MAX - 1).toWellFormed(),
    ),
  }
}

function problemsOf({ objects: { url }, view }: OpenBucket, facts: Facts): string[] {
  const { nowMs, holds, failure, tooLarge } = facts
  const code = failure instanceof MeshError ? `${failure.code} ` : ''
  const damaged = [...view.damaged].filter(
    ([key, atMs]) => nowMs - atMs < REPORTED_MS || view.holds.has(key),
  )
  return [
    failure !== undefined && code + messageOf(failure),
    holds.problem,
    damaged.length > 0 &&
      `MESH0513 ${url} has ${plural(damaged.length, 'damaged object')}, such as v1/${damaged[0]?.[0]}; check the disks of its server`,
    ...[view.unreadable, view.undeletable].map(({ operation, failures }) => {
      const [first] = failures
      return (
        first &&
        `MESH0513 the server does not ${operation} ${plural(failures.size, 'object')} of ${url}, such as v1/${first[0]}: ${first[1].reason}; check its lifecycle rules, locks and disks`
      )
    }),
    tooLarge !== undefined &&
      nowMs - tooLarge.atMs < REPORTED_MS &&
      `MESH0512 a file of ${formatSize(tooLarge.sizeBytes)} is too large for ${url}; raise --bucket-quota`,
  ].filter((problem) => typeof problem === 'string')
}
