/** Tests when a node may garbage-collect its bucket. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BucketQuota } from '../../../src/store/bucket/bucket-quota.ts'
import { QUOTA_BYTES_DEFAULT } from '../../../src/wire/blobs/bucket.ts'

test('bucket quota: a freshly started root can raise the quota, but cannot lower it or authorize deletions', () => {
  const quota = new BucketQuota(3)
  quota.update({ bytes: 3, isComplete: false })
  assert.match(quota.findObjection(3) ?? '', /until the root has compared/)
  quota.update({ bytes: 100, isComplete: true })
  quota.update({ bytes: 3, isComplete: false })
  assert.deepEqual([quota.bytes, quota.findObjection(100)], [100, undefined])
  quota.update({ bytes: 3, isComplete: true })
  assert.deepEqual([quota.bytes, quota.findObjection(100)], [3, undefined])
})

test('bucket quota: with the default quota, a much larger bucket is not shrunk', () => {
  const bytes = QUOTA_BYTES_DEFAULT
  const quota = new BucketQuota(bytes)
  quota.update({ bytes, isComplete: true })
  assert.equal(quota.findObjection(bytes + 1), undefined)
  assert.match(quota.findObjection(20 * bytes) ?? '', /never cut to the default of 100 GiB/)
})
