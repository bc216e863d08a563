/** Blobs as clients of the Remote Execution API write and read them, over a real connection and into a real store. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { test } from 'node:test'
import { constants, zstdCompressSync, zstdDecompressSync } from 'node:zlib'
import { MeshError } from '../../../src/base/errors.ts'
import { encode, Message, set } from '../../../src/gateway/grpc/protobuf.ts'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import { CAS_BATCH_BYTES_MAX, blobMethods } from '../../../src/gateway/reapi/blob-methods.ts'
import {
  REAPI_PACKAGE,
  digestMessage,
  blobRefOfDigest,
} from '../../../src/gateway/reapi/messages.ts'
import type { FsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { Uploads } from '../../../src/store/uploads.ts'
import {
  EMPTY_DIGEST,
  refOfBytes,
  type BlobRef,
  type Digest,
} from '../../../src/wire/core/digest.ts'
import { framed, openClient, type GrpcClient } from './grpc-client.ts'
import { openStore } from './real-store.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

const CAS = `/${REAPI_PACKAGE}.ContentAddressableStorage`
const BYTES = '/google.bytestream.ByteStream'
const nameOf = ({ digest, size }: BlobRef, before = ''): string =>
  `${before}blobs/${digest}/${size}`
const uploadOf = (ref: BlobRef): string => nameOf(ref, 'uploads/1b7c/')

interface Place extends AsyncDisposable {
  readonly client: GrpcClient
  readonly store: FsBlobStore
  /** Blobs on other nodes, which `obtain` can fetch. */
  readonly elsewhere: Map<Digest, Uint8Array>
}

async function open(clock?: ManualClock): Promise<Place> {
  const here = await openStore(clock)
  const { store } = here
  const elsewhere = new Map<Digest, Uint8Array>()
  const obtain = async (digest: Digest): Promise<boolean> => {
    const bytes = elsewhere.get(digest)
    if (bytes === undefined) throw new MeshError('MESH0501', 'nobody has it')
    await store.put(bytes)
    return true
  }
  const blobs = { store, obtain, gather: async () => false }
  const uploads = new Uploads({ clock: new ManualClock(), store })
  const client = await openClient(new Map(blobMethods(async () => blobs, uploads)))
  return {
    client,
    store,
    elsewhere,
    async [Symbol.asyncDispose]() {
      await client[Symbol.asyncDispose]()
      uploads[Symbol.dispose]()
      await here[Symbol.asyncDispose]()
    },
  }
}

const piece = (resource: string, offset: number, data: Uint8Array, isLast: boolean): Uint8Array =>
  encode(
    set(proto.WRITE_REQUEST.resourceName, resource),
    set(proto.WRITE_REQUEST.writeOffset, offset),
    set(proto.WRITE_REQUEST.data, data),
    set(proto.WRITE_REQUEST.finishWrite, isLast),
  )

test('reapi: a chunked upload can be read back whole or by range, under any instance name', async () => {
  await using place = await open()
  const { call } = place.client
  const bytes = randomBytes(3_000_000)
  const ref = refOfBytes(bytes)
  const name = nameOf(ref, 'a/blobs/b/uploads/1b7c/')
  const written = await call(
    `${BYTES}/Write`,
    piece(name, 0, bytes.subarray(0, 1_000_000), false),
    piece('', 1_000_000, bytes.subarray(1_000_000), false),
    piece('', 3_000_000, new Uint8Array(), true),
  )
  assert.equal(written.status, STATUS.ok, written.text)
  assert.equal(
    new Message(written.messages[0] ?? bytes).get(proto.WRITE_RESPONSE.committedSize),
    ref.size,
  )
  const read = async (offset: number, limit: number): Promise<Buffer> => {
    const resource = nameOf(ref, 'a/b/')
    const { status, messages } = await call(
      `${BYTES}/Read`,
      encode(
        set(proto.READ_REQUEST.resourceName, resource),
        set(proto.READ_REQUEST.readOffset, offset),
        set(proto.READ_REQUEST.readLimit, limit),
      ),
    )
    assert.equal(status, STATUS.ok)
    return Buffer.concat(
      messages.map((message) => new Message(message).get(proto.READ_RESPONSE.data)),
    )
  }
  assert.deepEqual(await read(0, 0), bytes)
  assert.deepEqual(await read(2_999_990, 0), bytes.subarray(2_999_990))
  assert.deepEqual(await read(5, 10), bytes.subarray(5, 15))
  assert.deepEqual(await read(ref.size, 0), Buffer.alloc(0))
  const asked = await call(
    `${BYTES}/QueryWriteStatus`,
    encode(set(proto.QUERY_WRITE_STATUS_REQUEST.resourceName, name)),
  )
  assert.equal(
    new Message(asked.messages[0] ?? bytes).get(proto.QUERY_WRITE_STATUS_RESPONSE.complete),
    true,
  )
})

test('reapi: an upload that does not match its digest is rejected and not stored', async () => {
  await using place = await open()
  const { call } = place.client
  const bytes = randomBytes(100)
  const ref = refOfBytes(bytes)
  const other = refOfBytes(randomBytes(100))
  const wrong = async (...messages: readonly Uint8Array[]): Promise<void> => {
    const { status, text } = await call(`${BYTES}/Write`, ...messages)
    assert.equal(status, STATUS.invalidArgument, text)
  }
  await wrong(piece(uploadOf(other), 0, bytes, true))
  await wrong(piece(uploadOf({ ...ref, size: 99 }), 0, bytes, true))
  await wrong(piece(uploadOf(ref), 0, bytes.subarray(50), true))
  await wrong(piece(uploadOf(ref), 0, bytes.subarray(50), false))
  await wrong(piece(uploadOf(ref), 50, bytes.subarray(50), true))
  await wrong(piece(uploadOf(ref), 0, bytes, false), piece('', 7, bytes, true))
  await wrong(piece(uploadOf(ref), 0, bytes, false), piece(uploadOf(other), 100, bytes, true))
  await wrong(piece(nameOf(ref), 0, bytes, true))
  await wrong(piece(`uploads/1b7c/compressed-blobs/zstd/${ref.digest}/100`, 0, bytes, true))
  await wrong(piece(`uploads/1b7c/compressed-blobs/deflate/${ref.digest}/100`, 0, bytes, true))
  await wrong()
  assert.equal(place.store.stats().count, 0)
  const read = async (resource: string, offset: number): Promise<number> => {
    const message = encode(
      set(proto.READ_REQUEST.resourceName, resource),
      set(proto.READ_REQUEST.readOffset, offset),
    )
    return (await call(`${BYTES}/Read`, message)).status
  }
  assert.equal(await read(nameOf(ref), 0), STATUS.notFound)
  assert.equal(await read(nameOf(ref), 101), STATUS.outOfRange)
  assert.equal(await read(nameOf(ref), -1), STATUS.outOfRange)
  assert.equal(await read('blobs/x/1', 0), STATUS.invalidArgument)
  assert.equal((await call(`${BYTES}/None`)).status, STATUS.unimplemented)
})

const compressedOf = ({ digest, size }: BlobRef, before = ''): string =>
  `${before}compressed-blobs/zstd/${digest}/${size}`

for (const isCompressed of [false, true])
  test(`reapi: an interrupted ${isCompressed ? 'compressed ' : ''}upload resumes at the committed byte`, async () => {
    await using place = await open()
    const { call } = place.client
    const bytes = Buffer.from(randomBytes(1_500_000).toString('hex'))
    const ref = refOfBytes(bytes)
    const name = (isCompressed ? compressedOf : nameOf)(ref, 'uploads/1b7c/')
    const from = (at: number) =>
      isCompressed ? zstdCompressSync(bytes.subarray(at)) : bytes.subarray(at)
    const committed = async (resource = name) => {
      const { messages } = await call(
        `${BYTES}/QueryWriteStatus`,
        encode(set(proto.QUERY_WRITE_STATUS_REQUEST.resourceName, resource)),
      )
      return new Message(messages[0] ?? assert.fail()).get(
        proto.QUERY_WRITE_STATUS_RESPONSE.committedSize,
      )
    }
    await call(`${BYTES}/Write`, piece(name, 0, from(0).subarray(0, 1_000_000), false))
    const at = await committed()
    assert(at >= 1_000_000 && at < ref.size, `${at}`)
    assert.equal(await committed(name.replace('1b7c', 'other')), 0)
    assert.equal(
      (await call(`${BYTES}/Write`, piece(name, at + 1, from(at + 1), true))).status,
      STATUS.aborted,
    )
    // More may have arrived between the client's query and its next request.
    const rest = from(at - 100)
    const { status, text, messages } = await call(
      `${BYTES}/Write`,
      piece(name, at - 100, rest, true),
    )
    assert.equal(status, STATUS.ok, text)
    assert.equal(
      new Message(messages[0] ?? bytes).get(proto.WRITE_RESPONSE.committedSize),
      at - 100 + rest.byteLength,
    )
    assert(bytes.equals((await place.store.read(ref.digest, Infinity)) ?? assert.fail()))
  })

test('reapi: a compressed upload is stored uncompressed, and can be read in either form', async () => {
  await using place = await open()
  const { call } = place.client
  const bytes = Buffer.concat([randomBytes(1_000_000), Buffer.alloc(2_000_000)])
  const ref = refOfBytes(bytes)
  const packed = zstdCompressSync(bytes)
  const name = compressedOf(ref, 'a/uploads/1b7c/')
  const write = async (): Promise<number> => {
    const { status, text, messages } = await call(
      `${BYTES}/Write`,
      piece(name, 0, packed.subarray(0, 500_000), false),
      piece('', 500_000, packed.subarray(500_000), true),
    )
    assert.equal(status, STATUS.ok, text)
    return new Message(messages[0] ?? bytes).get(proto.WRITE_RESPONSE.committedSize)
  }
  assert.equal(await write(), packed.byteLength)
  assert.equal(await write(), -1)
  assert.deepEqual(Buffer.from((await place.store.read(ref.digest, ref.size)) ?? []), bytes)
  const read = async (resource: string, offset: number, limit = 0) => {
    const { status, messages } = await call(
      `${BYTES}/Read`,
      encode(
        set(proto.READ_REQUEST.resourceName, resource),
        set(proto.READ_REQUEST.readOffset, offset),
        set(proto.READ_REQUEST.readLimit, limit),
      ),
    )
    const data = Buffer.concat(
      messages.map((one) => new Message(one).get(proto.READ_RESPONSE.data)),
    )
    return { status, data }
  }
  const whole = await read(compressedOf(ref), 0)
  assert(whole.data.byteLength < 1_100_000)
  assert.deepEqual(zstdDecompressSync(whole.data), bytes)
  const rest = await read(compressedOf(ref, 'a/'), 999_990)
  assert.deepEqual(zstdDecompressSync(rest.data), bytes.subarray(999_990))
  assert.equal((await read(compressedOf(ref), 0, 5)).status, STATUS.invalidArgument)
  const none = await read(compressedOf({ digest: EMPTY_DIGEST, size: 0 }), 0)
  assert.equal(zstdDecompressSync(none.data).byteLength, 0)
})

test('reapi: corrupt, mismatched or oversized compressed uploads are rejected and not stored', async () => {
  await using place = await open()
  const bytes = Buffer.alloc(3_000_000, 'text')
  const ref = refOfBytes(bytes)
  const packed = zstdCompressSync(bytes)
  const refused = async (data: Buffer, why: RegExp, blob = ref): Promise<void> => {
    const name = compressedOf(blob, 'uploads/1b7c/')
    const pieces = [...Array(Math.ceil(data.byteLength / 1_000_000)).keys()].map((at) => {
      const end = (at + 1) * 1_000_000
      return piece(name, at * 1_000_000, data.subarray(at * 1_000_000, end), end >= data.byteLength)
    })
    const { status, text } = await place.client.call(`${BYTES}/Write`, ...pieces)
    assert.equal(status, STATUS.invalidArgument, text)
    assert.match(text, why)
  }
  await refused(packed.subarray(0, -9), /cannot be decompressed: unexpected end of file/)
  await refused(Buffer.concat([packed, Buffer.from('more')]), /cannot be decompressed/)
  await refused(zstdCompressSync(Buffer.alloc(200_000_000)), /received more than 3000000 bytes/)
  await refused(zstdCompressSync(Buffer.alloc(3_000_000, 'test')), /MESH0502/)
  await refused(packed, /MESH0502/, { ...ref, size: 2_999_999 })
  const skipped = Buffer.alloc(4_000_000)
  skipped.writeUInt32LE(0x184d2a50)
  skipped.writeUInt32LE(skipped.byteLength - 8, 4)
  await refused(skipped, /more than 3125536 compressed bytes/)
  const params = { [constants.ZSTD_c_windowLog]: 27 }
  const wide = zstdCompressSync(Buffer.alloc(20_000_000), { params })
  await refused(wide, /too much memory/, { ...ref, size: 20_000_000 })
  assert.equal(place.store.stats().count, 0)
})

async function missingOf({ client }: Place, refs: readonly BlobRef[]): Promise<BlobRef[]> {
  const request = encode(set(proto.FIND_MISSING_BLOBS_REQUEST.blobDigests, refs.map(digestMessage)))
  const { messages } = await client.call(`${CAS}/FindMissingBlobs`, request)
  return new Message(messages[0] ?? request)
    .get(proto.FIND_MISSING_BLOBS_RESPONSE.missingBlobDigests)
    .map(blobRefOfDigest)
}

test('reapi: a digest with the wrong size is reported missing, and the empty blob never is', async () => {
  await using place = await open()
  const bytes = randomBytes(100)
  const ref = refOfBytes(bytes)
  await place.store.put(bytes)
  const absent = refOfBytes(randomBytes(5))
  const asked = [ref, { ...ref, size: 99 }, absent, absent, { digest: EMPTY_DIGEST, size: 0 }]
  assert.deepEqual(await missingOf(place, asked), [{ ...ref, size: 99 }, absent])
  assert.deepEqual(await missingOf(place, [{ ...ref, size: 99 }]), [{ ...ref, size: 99 }])
})

test('reapi: batch calls return a status per blob, up to the advertised size limit', async () => {
  await using place = await open()
  const { call } = place.client
  const bytes = randomBytes(CAS_BATCH_BYTES_MAX)
  const ref = refOfBytes(bytes)
  const wrong = refOfBytes(randomBytes(9))
  const one = (digest: BlobRef): Uint8Array =>
    encode(
      set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.digest, digestMessage(digest)),
      set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.data, bytes),
    )
  const updated = await call(
    `${CAS}/BatchUpdateBlobs`,
    encode(set(proto.BATCH_UPDATE_BLOBS_REQUEST.requests, [one(ref), one(wrong)])),
  )
  const codes = new Message(updated.messages[0] ?? bytes)
    .get(proto.BATCH_UPDATE_BLOBS_RESPONSE.responses)
    .map((response) =>
      response.get(proto.BATCH_UPDATE_BLOBS_RESPONSE_RESPONSE.status)?.get(proto.STATUS.code),
    )
  assert.deepEqual(codes, [STATUS.ok, STATUS.invalidArgument])
  const read = (...refs: readonly BlobRef[]) =>
    call(
      `${CAS}/BatchReadBlobs`,
      encode(set(proto.BATCH_READ_BLOBS_REQUEST.digests, refs.map(digestMessage))),
    )
  const { messages } = await read(ref)
  const [response] = new Message(messages[0] ?? bytes).get(
    proto.BATCH_READ_BLOBS_RESPONSE.responses,
  )
  assert.deepEqual(
    Buffer.from(response?.get(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.data) ?? []),
    bytes,
  )
  assert.equal((await read(ref, wrong)).status, STATUS.invalidArgument)
  const [absent] = new Message((await read(wrong)).messages[0] ?? bytes).get(
    proto.BATCH_READ_BLOBS_RESPONSE.responses,
  )
  assert.equal(
    absent?.get(proto.BATCH_READ_BLOBS_RESPONSE_RESPONSE.status)?.get(proto.STATUS.code),
    STATUS.notFound,
  )
})

test('reapi: a batch may mix compressed and uncompressed blobs', async () => {
  await using place = await open()
  const bytes = Buffer.alloc(9_000, 'text')
  const others = ['one', 'two', 'three'].map((text) => Buffer.from(text))
  const sent = [
    [refOfBytes(bytes), zstdCompressSync(bytes), proto.COMPRESSOR.zstd],
    ...others.map((other, at) => [refOfBytes(other), other, at] as const),
  ] as const
  const requests = sent.map(([ref, data, compressor]) =>
    encode(
      set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.digest, digestMessage(ref)),
      set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.data, data),
      set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.compressor, compressor),
    ),
  )
  const { messages } = await place.client.call(
    `${CAS}/BatchUpdateBlobs`,
    encode(set(proto.BATCH_UPDATE_BLOBS_REQUEST.requests, requests)),
  )
  const codes = new Message(messages[0] ?? bytes)
    .get(proto.BATCH_UPDATE_BLOBS_RESPONSE.responses)
    .map((response) =>
      response.get(proto.BATCH_UPDATE_BLOBS_RESPONSE_RESPONSE.status)?.get(proto.STATUS.code),
    )
  assert.deepEqual(codes, [STATUS.ok, STATUS.ok, STATUS.invalidArgument, STATUS.invalidArgument])
  assert.equal(place.store.stats().count, 2)
})

test('reapi: GetTree returns each directory once', async () => {
  await using place = await open()
  const leaf = encode()
  const node = (name: string, bytes: Uint8Array): Uint8Array =>
    encode(
      set(proto.DIRECTORY_NODE.name, name),
      set(proto.DIRECTORY_NODE.digest, digestMessage(refOfBytes(bytes))),
    )
  const middle = encode(set(proto.DIRECTORY.directories, [node('a', leaf), node('b', leaf)]))
  const root = encode(set(proto.DIRECTORY.directories, [node('x', middle), node('y', middle)]))
  for (const directory of [middle, root]) await place.store.put(directory)
  const { messages } = await place.client.call(
    `${CAS}/GetTree`,
    encode(set(proto.GET_TREE_REQUEST.rootDigest, digestMessage(refOfBytes(root)))),
  )
  const told = messages.flatMap((message) =>
    new Message(message)
      .get(proto.GET_TREE_RESPONSE.directories)
      .map(({ encoded }) => Buffer.from(encoded)),
  )
  assert.deepEqual(
    told,
    [root, middle, leaf].map((bytes) => Buffer.from(bytes)),
  )
})

test('reapi: an oversized or gRPC-compressed message is rejected immediately', async () => {
  await using place = await open()
  const { session } = place.client
  const statusOf = async (head: readonly number[]): Promise<number> => {
    const stream = session.request({ ':method': 'POST', ':path': `${CAS}/FindMissingBlobs` })
    stream.write(Buffer.from(head))
    const status = await new Promise<number>((resolve) =>
      stream.on('response', (headers) => resolve(Number(headers['grpc-status']))),
    )
    stream.close()
    return status
  }
  assert.equal(await statusOf([0, 0xff, 0, 0, 0]), STATUS.resourceExhausted)
  assert.equal(await statusOf([1, 0, 0, 0, 1]), STATUS.unimplemented)
})

test('reapi: trailers are sent only after the client has ended its side of the call', async () => {
  await using place = await open()
  const { call, session } = place.client
  const bytes = Buffer.from('some bytes')
  const upload = piece(uploadOf(refOfBytes(bytes)), 0, bytes, true)
  for (const [path, message] of [
    [`${BYTES}/Write`, upload],
    [`${CAS}/FindMissingBlobs`, encode()],
  ] as const) {
    const stream = session.request({ ':method': 'POST', ':path': path })
    let isOver = false
    stream.on('trailers', () => (isOver = true)).resume()
    stream.write(framed(message))
    await once(stream, 'response')
    // A round trip of another call ensures that all earlier frames have arrived.
    await call(`${CAS}/FindMissingBlobs`, encode())
    assert.equal(isOver, false, path)
    stream.end()
    await once(stream, 'close')
    assert.equal(isOver, true, path)
  }
})

test('reapi: FindMissingBlobs updates the last-use time of present blobs', async () => {
  const clock = new ManualClock()
  await using place = await open(clock)
  const ref = await place.store.put(randomBytes(100))
  const usedAt = async (): Promise<number> => {
    for await (const { usedAtWallMs } of place.store.list()) return usedAtWallMs
    return assert.fail('the store is empty')
  }
  const before = await usedAt()
  clock.step(24 * 3600_000)
  assert.deepEqual(await missingOf(place, [ref]), [])
  assert.equal(await usedAt(), before + 24 * 3600_000)
})
