/** The `[bucket]` configuration section: the S3 bucket that a store node uses for durable storage. */
import * as z from 'zod'
import { formatSize, parseSize } from '../../base/units.ts'
import type { S3Credentials, S3Location } from '../../store/bucket/s3-client.ts'
import { QUOTA_BYTES_DEFAULT } from '../../wire/blobs/bucket.ts'
import type { Env } from './config-io.ts'
import { isOrigin, isPath, PATH_FORMAT_HINT } from './config-values.ts'
import { checked, written } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

const QUOTA_BYTES_MIN = 1024 * 1024
const BUCKET_URL = /^s3:\/\/([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])((?:\/[\w-][\w.-]*)*)\/?$/

const short = (isRight: (text: string) => boolean, form: string): z.ZodString =>
  written(isRight, form, 512)

export const BucketSettings = z.strictObject({
  url: setting({
    flag: '--bucket s3://NAME/PREFIX',
    env: 'MESH_BUCKET',
    schema: short(
      (text) => BUCKET_URL.test(text),
      's3://NAME/PREFIX such as "s3://builds/mesh", with a prefix of a-z A-Z 0-9 _ . - /',
    ).optional(),
    help: 'S3 bucket that keeps results, images, pins and caches',
    meaning:
      'on a store node: the [bucket](bucket.md) that keeps results, images, pins and cache entries',
  }),
  endpoint: setting({
    flag: '--bucket-endpoint URL',
    env: 'MESH_BUCKET_ENDPOINT',
    schema: short(
      isOrigin,
      'an http or https URL without a path such as "https://s3.lan:9000"',
    ).optional(),
    help: 'S3 server of the bucket (default: that of AWS)',
    meaning: 'the S3 server, as `https://s3.lan:9000`',
    defaultText: 'that of AWS',
  }),
  region: setting({
    flag: '--bucket-region NAME',
    env: 'MESH_BUCKET_REGION',
    schema: short((text) => /^[\w-]{1,64}$/.test(text), 'a region such as "eu-central-1"').default(
      'us-east-1',
    ),
    help: 'region of the bucket',
    toConfig: (region) => ({ region }),
  }),
  'key-file': setting({
    flag: '--bucket-key-file FILE',
    env: 'MESH_BUCKET_KEY_FILE',
    schema: short(isPath, PATH_FORMAT_HINT).optional(),
    help: 'file with its access key (default: AWS_ACCESS_KEY_ID)',
    meaning: 'file with the [access key](bucket.md#the-access-key)',
    defaultText: '`AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`',
  }),
  quota: setting({
    flag: '--bucket-quota SIZE',
    env: 'MESH_BUCKET_QUOTA',
    schema: short(
      (text) => (parseSize(text) ?? 0) >= QUOTA_BYTES_MIN,
      'a size of at least 1 MiB, such as "2 TiB"',
    ).default(formatSize(QUOTA_BYTES_DEFAULT)),
    help: 'maximum size of all objects in the bucket',
    meaning: 'maximum size of all objects of the mesh in the bucket',
    toConfig: (text) => ({ quotaBytes: checked(parseSize(text)) }),
  }),
})
type BucketSettings = z.infer<typeof BucketSettings>

export interface BucketConfig extends S3Location, FieldsOf<typeof BucketSettings> {
  /** Path of the key file, or credentials from the environment. */
  readonly key: string | S3Credentials
}

function keyOf(settings: BucketSettings, env: Env): BucketConfig['key'] | undefined {
  if (settings['key-file'] !== undefined) return settings['key-file']
  const accessKeyId = env['AWS_ACCESS_KEY_ID']?.trim()
  const secretAccessKey = env['AWS_SECRET_ACCESS_KEY']?.trim()
  const sessionToken = env['AWS_SESSION_TOKEN']?.trim()
  if (!accessKeyId || !secretAccessKey) return undefined
  return { accessKeyId, secretAccessKey, ...(sessionToken ? { sessionToken } : {}) }
}

export function bucketConfigOf(settings: BucketSettings, env: Env): BucketConfig | undefined {
  const [, name, path = ''] = BUCKET_URL.exec(settings.url ?? '') ?? []
  const key = keyOf(settings, env)
  if (name === undefined || key === undefined) return undefined
  const { endpoint, region } = settings
  const aws = `s3.${region}.amazonaws.com`
  // Use a path-style URL for a bucket name with dots, which the AWS certificate does not cover.
  const atAws = name.includes('.') ? `https://${aws}/${name}/` : `https://${name}.${aws}/`
  return {
    ...fieldsOf(BucketSettings, settings),
    url: `s3://${name}${path}`,
    base: endpoint === undefined ? atAws : `${new URL(endpoint).origin}/${name}/`,
    prefix: path === '' ? '' : `${path.slice(1)}/`,
    key,
  }
}

/** Returns an error message if the bucket settings are inconsistent with each other. */
export function findBucketConfigError(settings: BucketSettings, env: Env): string | undefined {
  if (settings.url === undefined)
    return settings.endpoint === undefined && settings['key-file'] === undefined
      ? undefined
      : '--bucket-endpoint and --bucket-key-file need --bucket s3://NAME/PREFIX'
  return keyOf(settings, env) === undefined
    ? `${settings.url} needs an access key: give --bucket-key-file, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY`
    : undefined
}
