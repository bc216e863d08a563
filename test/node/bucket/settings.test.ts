/** The settings of a bucket, and its key file. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { readKeyFile } from '../../../src/node/bucket/key-file.ts'
import {
  bucketConfigOf,
  findBucketConfigError,
  BucketSettings,
} from '../../../src/node/config/bucket-settings.ts'
import { temporaryDirectory } from '../../store/support.ts'

const ENV = { AWS_ACCESS_KEY_ID: 'id', AWS_SECRET_ACCESS_KEY: 'secret' }

test('bucket settings: the base URL is derived from the bucket name and endpoint', () => {
  const placeOf = (settings: object): string => {
    const { base, prefix } = bucketConfigOf(BucketSettings.parse(settings), ENV) ?? assert.fail()
    return `${base} ${prefix}`
  }
  assert.equal(placeOf({ url: 's3://abc' }), 'https://abc.s3.us-east-1.amazonaws.com/ ')
  assert.equal(placeOf({ url: 's3://a.c/x/', region: 'r' }), 'https://s3.r.amazonaws.com/a.c/ x/')
  assert.equal(
    placeOf({ url: 's3://abc/x/y', endpoint: 'http://s3.lan:1/' }),
    'http://s3.lan:1/abc/ x/y/',
  )
  for (const url of ['abc', 's3://abc/../x', 's3://abc//x', 's3://abc/a b', 's3://ABC'])
    assert.equal(BucketSettings.safeParse({ url }).success, false, url)
})

test('bucket settings: a bucket without a configured access key is rejected', () => {
  const settings = BucketSettings.parse({ url: 's3://abc' })
  assert.match(
    findBucketConfigError(settings, {}) ?? '',
    /needs an access key: give --bucket-key-file/,
  )
  assert.equal(findBucketConfigError(settings, ENV), undefined)
})

test('bucket settings: the first profile of a key file is used', async () => {
  using directory = temporaryDirectory()
  const path = join(directory.path, 'key')
  const read = (text: string): ReturnType<typeof readKeyFile> => {
    writeFileSync(path, text)
    return readKeyFile(path)
  }
  await assert.rejects(readKeyFile(path), { code: 'MESH0511' })
  for (const text of [
    '# a = b\n[a]\r\naws_access_key_id = id\r\naws_secret_access_key=s/+=\r\n[b]\naws_session_token = t',
    'export AWS_ACCESS_KEY_ID="id"\nAWS_SECRET_ACCESS_KEY=\'s/+=\'\n',
  ])
    assert.deepEqual(await read(text), { accessKeyId: 'id', secretAccessKey: 's/+=' })
  await assert.rejects(read('id:secret'), /needs the lines aws_access_key_id/)
})
