/** Opens the read side of a store node's bucket. It makes no request, so a node starts while its bucket is down. */
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { BlobSource } from '../../store/blob-source.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { BucketQuota } from '../../store/bucket/bucket-quota.ts'
import { BucketReader } from '../../store/bucket/bucket-reader.ts'
import { bucketSource } from '../../store/bucket/bucket-source.ts'
import { BucketView } from '../../store/bucket/bucket-view.ts'
import type { BucketClient } from '../../store/bucket/bucket-client.ts'
import { openPackIndex, type PackIndex } from '../../store/bucket/pack-index.ts'
import { Presigner } from '../../store/bucket/presigner.ts'
import { S3Client } from '../../store/bucket/s3-client.ts'
import { withBucketFallback } from '../../store/bucket/with-bucket.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { BucketConfig } from '../config/bucket-settings.ts'
import type { Config } from '../config/config.ts'
import { isLoopback } from '../config/config-values.ts'
import { readKeyFile } from './key-file.ts'

export interface OpenBucket {
  readonly log: Logger
  readonly quota: BucketQuota
  readonly objects: BucketClient
  readonly index: PackIndex
  readonly view: BucketView
  readonly reader: BucketReader
  readonly source: BlobSource
  /** The local store, falling back to the bucket. */
  readonly served: BlobStore
  readonly presigner: Presigner
  /** Whether the S3 server is on loopback, which makes presigned URLs useless on other machines. */
  readonly isLocal: boolean
  readonly wakeUp: ConditionVariable
}

/** Opens the bucket and registers it on `stack` for disposal. Throws MESH0104 if the node lacks the `store` role. */
export async function openBucket(
  deps: { readonly clock: Clock; readonly log: Logger; readonly store: FsBlobStore },
  { bucket, data, roles }: Pick<Config, 'data' | 'roles'> & { readonly bucket: BucketConfig },
  stack: AsyncDisposableStack,
): Promise<OpenBucket> {
  const { clock, store } = deps
  if (!roles.includes('store'))
    throw new MeshError(
      'MESH0104',
      `--bucket needs the role store, and this node has the roles ${roles.join(', ')}`,
      { hints: ['give --bucket to store nodes only: other nodes read through those'] },
    )
  const log = deps.log.child({ component: 'bucket' })
  const { key, quotaBytes } = bucket
  const credentials = async () => (typeof key === 'string' ? readKeyFile(key) : key)
  const index = stack.use(await openPackIndex({ clock, log }, { directory: join(data, 'bucket') }))
  const objects = stack.use(new S3Client({ clock, credentials }, bucket))
  const lifetime = new AbortController()
  stack.defer(() => lifetime.abort(new MeshError('MESH0108', 'the node is stopping')))
  const { signal } = lifetime
  const wakeUp = new ConditionVariable(clock)
  const view = new BucketView({ clock, log, objects, index })
  const onFailure = (): void => wakeUp.ring()
  const reader = new BucketReader({ clock, objects, index, view, onFailure, signal })
  const host = new URL(bucket.base).hostname.replaceAll(/^\[|\]$/g, '')
  return {
    quota: new BucketQuota(quotaBytes),
    log,
    objects,
    index,
    view,
    reader,
    wakeUp,
    source: bucketSource(reader, bucket.url),
    served: withBucketFallback(store, reader, signal),
    presigner: new Presigner({ objects, reader, isHere: (digest) => store.isListed(digest) }),
    isLocal: host === 'localhost' || isLoopback(host),
  }
}
