/** MinIO on loopback, behind a proxy that records requests and can fail. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { request as httpRequest, type IncomingMessage, type ServerResponse } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { AwsClient } from 'aws4fetch'
import { systemClock } from '../../src/base/clock.ts'
import type { BucketClient } from '../../src/store/bucket/bucket-client.ts'
import { S3Client, type S3Credentials } from '../../src/store/bucket/s3-client.ts'
import { until } from '../../scripts/cluster.ts'
import { freePort } from '../../scripts/free-port.ts'
import { serve, type TestServer } from './http-server.ts'
import { S3_SERVER } from './needs.ts'

export const KEY = { accessKeyId: 'testkey', secretAccessKey: 'testsecret' } as const
export const keyFileText = ({ accessKeyId, secretAccessKey }: S3Credentials): string =>
  `[default]\naws_access_key_id = ${accessKeyId}\naws_secret_access_key = ${secretAccessKey}\n`

/** Intercepts a request. Returns true if it has handled the request. */
type Fault = (request: IncomingMessage, response: ServerResponse) => boolean

export interface S3Bucket extends AsyncDisposable {
  /** The proxy. */
  readonly front: TestServer
  fault: Fault | undefined
  /** The flags of a node that uses the bucket through the proxy. */
  readonly args: readonly string[]
  readonly keyFile: string
  /** Direct access to mesh's objects, bypassing the proxy. */
  readonly objects: S3Client
}

export interface S3Server extends AsyncDisposable {
  readonly origin: string
  createBucket(name: string): Promise<S3Bucket>
}

export const isPresigned = ({ url }: IncomingMessage): boolean => /X-Amz-Signature/.test(url ?? '')

export function openObjects(origin: string, name: string, key: S3Credentials = KEY): S3Client {
  return new S3Client(
    { clock: systemClock(), credentials: async () => key },
    { url: `s3://${name}/mesh`, base: `${origin}/${name}/`, prefix: 'mesh/', region: 'us-east-1' },
  )
}

export async function startS3Server(): Promise<S3Server> {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-s3-'))
  const host = `127.0.0.1:${await freePort()}`
  const origin = `http://${host}`
  const env = {
    HOME: directory,
    MINIO_ROOT_USER: KEY.accessKeyId,
    MINIO_ROOT_PASSWORD: KEY.secretAccessKey,
    MINIO_BROWSER: 'off',
    MINIO_UPDATE: 'off',
  }
  const args = ['server', join(directory, 'data'), '--address', host, '--quiet']
  const child = spawn(S3_SERVER, args, { env, stdio: 'ignore' })
  const ended = once(child, 'exit')
  const kill = (): void => void child.kill('SIGKILL')
  process.once('exit', kill)
  return {
    origin,
    createBucket: (name) => createBucket(origin, name, join(directory, `${name}.key`)),
    async [Symbol.asyncDispose]() {
      process.off('exit', kill)
      kill()
      await ended
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

async function createBucket(origin: string, name: string, keyFile: string): Promise<S3Bucket> {
  const client = new AwsClient({ ...KEY, service: 's3', region: 'us-east-1', retries: 0 })
  await until('the S3 server', async () => {
    const made = await client.fetch(`${origin}/${name}`, { method: 'PUT' }).catch(() => undefined)
    await made?.arrayBuffer()
    assert((made?.status ?? 500) >= 500 || made?.ok === true, `PUT /${name}: ${made?.status}`)
    return made?.ok === true ? true : undefined
  })
  writeFileSync(keyFile, keyFileText(KEY))
  const front = await serve((request, response) => {
    if (bucket.fault?.(request, response) === true) return
    const { method, headers } = request
    const passed = httpRequest(origin + (request.url ?? ''), { method, headers }, (answer) =>
      pipeline(
        answer,
        response.writeHead(answer.statusCode ?? 502, answer.headers),
        () => undefined,
      ),
    )
    passed.on('error', () => response.destroy())
    pipeline(request, passed, () => undefined)
  })
  const objects = openObjects(origin, name)
  const bucket: S3Bucket = {
    front,
    keyFile,
    objects,
    fault: undefined,
    args: [
      '--bucket',
      objects.url,
      '--bucket-endpoint',
      front.origin,
      '--bucket-key-file',
      keyFile,
    ],
    async [Symbol.asyncDispose]() {
      front[Symbol.dispose]()
      await objects[Symbol.asyncDispose]()
    },
  }
  return bucket
}

export async function keysIn(objects: Pick<BucketClient, 'list'>): Promise<string[]> {
  const keys: string[] = []
  for await (const { key } of objects.list(new AbortController().signal)) keys.push(key)
  return keys
}
