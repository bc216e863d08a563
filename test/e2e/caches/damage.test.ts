/** After a bit flip on an endpoint's disk, clients get an intact copy or an error. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { zstdDecompressSync } from 'node:zlib'
import { encode, Message, set } from '../../../src/gateway/grpc/protobuf.ts'
import * as m from '../../../src/gateway/reapi/messages.ts'
import { refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { CreateBearerTokenResponse } from '../../../src/wire/api/members.ts'
import { connectTo, type GrpcClient } from '../../gateway/reapi/grpc-client.ts'
import { blobPathAt, rotAt } from '../../support/rot.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, until } from '../meshes.ts'
import { openNix } from '../nix/nix.ts'
import { CacheClient, makeToken, order, send, untilReplicas } from './cache-client.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

/** Undefined unless the download succeeds. */
type Download = (value: Buffer) => Promise<Uint8Array | undefined>

const SKIPPED = 1_000

function grpcDownloads(grpc: GrpcClient): Record<string, Download> {
  const read = async (kind: string, value: Buffer): Promise<Buffer | undefined> => {
    const name = `main/${kind}/${sha256(value)}/${value.byteLength}`
    const request = encode(
      set(proto.READ_REQUEST.resourceName, name),
      set(proto.READ_REQUEST.readOffset, SKIPPED),
    )
    const { status, messages } = await grpc.call('/google.bytestream.ByteStream/Read', request)
    if (status === 5) return undefined
    assert.equal(status, 0)
    const data = Buffer.concat(
      messages.map((one) => new Message(one).get(proto.READ_RESPONSE.data)),
    )
    return Buffer.concat([
      value.subarray(0, SKIPPED),
      kind === 'blobs' ? data : zstdDecompressSync(data),
    ])
  }
  return {
    'a gRPC stream': (value) => read('blobs', value),
    'a compressed gRPC stream': (value) => read('compressed-blobs/zstd', value),
    async 'a gRPC batch'(value) {
      const { messages } = await grpc.call(
        `/${m.REAPI_PACKAGE}.ContentAddressableStorage/BatchReadBlobs`,
        encode(
          set(m.INSTANCE_NAME_FIELD, 'main'),
          set(proto.BATCH_READ_BLOBS_REQUEST.digests, [m.digestMessage(refOfBytes(value))]),
        ),
      )
      const [one] = new Message(messages[0] ?? assert.fail()).get(
        proto.BATCH_READ_BLOBS_RESPONSE.responses,
      )
      const isOk =
        one?.get(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.status)?.get(proto.STATUS.code) === 0
      return isOk ? one.get(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.data) : undefined
    },
  }
}

test('damage: corrupt data is never served as a successful download', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  await joinRoot(mesh, root, { name: 'a', role: 'store' })
  const a = await mesh.start({ name: 'a', args: ['--endpoint'] })
  await order(root, 'caches/main', {})
  await untilReplicas(root, 'a', 'root')
  const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
  const { pass } = CreateBearerTokenResponse.parse(await order(root, 'passes', { ttlMs: 600_000 }))
  const client = new CacheClient(a.file.http, { token })
  await using grpc = connectTo(a.file.http ?? '', { authorization: `Bearer ${token}` })
  const keyOf = (value: Buffer): string => `cas/${sha256(value)}`
  const downloads: Record<string, Download> = {
    ...grpcDownloads(grpc),
    async HTTP(value) {
      const answer = await client.send('GET', keyOf(value)).catch(() => undefined)
      return answer?.status === 200 ? answer.body : undefined
    },
    async 'an HTTP range'(value) {
      const headers = { authorization: `Bearer ${pass}`, range: `bytes=${SKIPPED}-` }
      const answer = await send(`${a.file.http}/${keyOf(value)}`, { headers }).catch(
        () => undefined,
      )
      if (answer?.status !== 206) return undefined
      return Buffer.concat([value.subarray(0, SKIPPED), answer.body])
    },
  }
  const stored = async (sizeBytes: number): Promise<Buffer> => {
    const value = randomBytes(sizeBytes)
    assert.equal(await client.put(keyOf(value), value), 200)
    await until('the second copy', async () => existsSync(blobPathAt(root, value)) || undefined)
    return value
  }

  for (const [name, download] of Object.entries(downloads))
    await t.test(`${name} is served from an intact replica when one copy is corrupt`, async () => {
      for (const value of [await stored(300_000), await stored(2_000_000)])
        // The second time, the damage of the large value is met in the middle of the download.
        for (let round = 0; round < 2; round++) {
          rotAt(a, value)
          assert.equal(sha256((await download(value)) ?? 'failed'), sha256(value))
          assert(readFileSync(blobPathAt(a, value)).equals(value))
        }
    })

  await t.test(
    'Nix substitutes from an intact replica, and uploads a lost object again',
    async (inner) => {
      const netrc = join(mesh.directory, 'netrc')
      const nix = openNix(inner, join(mesh.directory, 'nix'), {
        'netrc-file': netrc,
        'narinfo-cache-positive-ttl': '0',
        'narinfo-cache-negative-ttl': '0',
      })
      if (nix === undefined) return
      writeFileSync(netrc, `machine 127.0.0.1 login mesh password ${pass}\n`)
      const value = randomBytes(300_000)
      writeFileSync(join(nix.directory, 'value'), value)
      const [path = ''] = await nix.lines('nix-store', '--add', 'value')
      const cache = `${a.file.http}/nix?compression=none`
      const verify = [
        'store',
        'verify',
        '--no-trust',
        '--download-attempts',
        '1',
        '--store',
        cache,
        path,
      ]
      await nix.lines('nix', 'copy', '--to', cache, path)
      rotAt(a, value)
      await nix.lines('nix', ...verify)
      for (const node of [a, root]) rotAt(node, value)
      const { code, stderr } = await nix.run('nix', verify)
      assert.notEqual(code, 0)
      assert.doesNotMatch(stderr, /was modified/)
      await nix.lines('nix', 'copy', '--to', cache, path)
      await nix.lines('nix', ...verify)
    },
  )

  for (const [name, download] of Object.entries(downloads))
    await t.test(`${name} fails without an intact copy, until the value is uploaded`, async () => {
      const value = await stored(2_000_000)
      await download(value)
      for (const node of [a, root]) rotAt(node, value)
      assert.equal((await download(value))?.byteLength, undefined)
      assert.equal(await client.put(keyOf(value), value), 200)
      assert.equal(sha256((await download(value)) ?? 'failed'), sha256(value))
    })
})
