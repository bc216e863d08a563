/** Formats the status of the object storage bucket for `mesh status` and `mesh du`. */
import { formatSize, plural } from '../../base/units.ts'
import type { BucketState } from '../../wire/blobs/bucket.ts'
import { printableLine } from '../../client/text/style.ts'

export function formatBucketStatus(bucket: BucketState): string {
  const { url, isLoaded, usedBytes, quotaBytes, objects, waiting } = bucket
  const size = `${formatSize(usedBytes)} of ${formatSize(quotaBytes)} in ${plural(objects, 'object')}`
  return `${printableLine(url)}  ${isLoaded ? size : 'not read yet'}; ${waiting === 0 ? 'nothing' : waiting} waiting to be saved`
}
