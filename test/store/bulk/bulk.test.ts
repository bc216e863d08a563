/** Swarms over real bulk connections: TLS on loopback, and a thread for each node. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import { createServer } from 'node:tls'
import { freePort } from '../../../scripts/free-port.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { openTlsIdentity } from '../../../src/node/blobs/tls-identity.ts'
import { BulkConnection } from '../../../src/store/bulk/bulk-connection.ts'
import { BulkThread } from '../../../src/store/bulk/bulk-thread.ts'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { Compressor } from '../../../src/store/bulk/compression.ts'
import { FRAME_TYPE, frameOf, FrameReader } from '../../../src/store/bulk/frames.ts'
import { bytesOf, refOf } from '../../contract/blob-store.ts'
import { until } from '../chunk-support.ts'
import { never, StepClock, temporaryDirectory } from '../support.ts'
import { bytesIn, SwarmMesh, type MeshNode } from '../swarm-mesh.ts'

const MIB = 1024 * 1024
const TEXT = Buffer.from(Buffer.from(bytesOf(2 * MIB, 6)).toString('hex'))
/** The blob has random bytes, text that compresses, and equal chunks. */
const WHOLE = Buffer.concat([bytesOf(8 * MIB, 5), TEXT, Buffer.alloc(6 * MIB)])
const REF = refOf(WHOLE)
/** Upper bound on libp2p traffic when the link carries no blob data. */
const CONTROL_BYTES = 64 * 1024

async function fetchFrom(node: MeshNode, ...holders: MeshNode[]): Promise<void> {
  await node.fetcher.fetch(REF, { hints: holders.flatMap((one) => one.hints(node)), signal: never })
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
}

for (const [title, originBulk, readerBulk] of [
  ['both nodes accept connections', 'reachable', 'reachable'],
  ['the reader is behind NAT', 'reachable', 'nat'],
  ['the origin is behind NAT', 'nat', 'reachable'],
  ["the origin's Node has no socket handles", 'without handles', 'reachable'],
] as const)
  test(`bulk: blobs use the TLS connection instead of libp2p, without waiting for a timer, when ${title}`, async () => {
    await using mesh = new SwarmMesh()
    const clock = new StepClock()
    const origin = await mesh.add('origin', { bulk: originBulk, clock })
    const reader = await mesh.add('reader', { bulk: readerBulk, clock })
    await origin.store.put(WHOLE)
    await fetchFrom(reader, origin)
    const unchunked = await origin.store.put(bytesOf(3 * MIB, 7))
    const bytes = await origin.hints(reader)[0]?.fetch(unchunked, { offsetBytes: 0, signal: never })
    assert.deepEqual(refOf(await collectBytes(bytes ?? assert.fail(), Infinity)), unchunked)
    assert(origin.sentBytes() < CONTROL_BYTES, `${origin.sentBytes()} bytes`)
  })

for (const [title, bulk] of [
  ['has no bulk path', undefined],
  ['cannot be dialled either', 'nat'],
  ['shows another certificate than its record has', 'impostor'],
  ['and the reader run on a Node without socket handles', 'without handles'],
] as const)
  test(`bulk: falls back to the libp2p link when the origin ${title}`, async () => {
    await using mesh = new SwarmMesh()
    const origin = await mesh.add('origin', bulk === undefined ? {} : { bulk })
    await origin.store.put(WHOLE)
    await fetchFrom(
      await mesh.add('reader', {
        bulk: bulk === 'nat' || bulk === 'without handles' ? bulk : 'reachable',
      }),
      origin,
    )
    assert(origin.sentBytes() > 8 * MIB)
  })

test('bulk: nodes serve the verified ranges of partial blobs to each other', async () => {
  await using mesh = new SwarmMesh()
  const origin = await mesh.add('origin', { bulk: 'reachable' })
  await origin.store.put(WHOLE)
  const readers = await Promise.all(
    ['a', 'b', 'c'].map((name) => mesh.add(name, { bulk: 'reachable' })),
  )
  // Readers get no file for complete blobs, so anything that they serve in bulk comes from partial blobs.
  for (const reader of readers) reader.fileContent = () => undefined
  await Promise.all(readers.map((reader) => fetchFrom(reader, origin)))
  assert(readers.some((reader) => reader.servedBytes > 0))
})

test('bulk: a peer that sends a corrupt chunk is banned, and the blob is fetched elsewhere', async () => {
  await using mesh = new SwarmMesh()
  const clock = new StepClock()
  const liar = await mesh.add('liar', { bulk: 'reachable' })
  await liar.store.put(WHOLE)
  liar.fileContent = (bytes) => Buffer.from(bytes).fill(1, 6 * MIB)
  const mirror = {
    name: 'mirror',
    kind: 'mirror',
    async fetch(_ref: unknown, { offsetBytes = 0, lengthBytes = Infinity }) {
      await until(() => liar.servedBytes > 0 && liar.swarms.count === 0)
      return ReadableStream.from([WHOLE.subarray(offsetBytes, offsetBytes + lengthBytes)])
    },
  } as const
  const reader = await mesh.add('reader', { bulk: 'reachable', mirrors: [mirror], clock })
  await fetchFrom(reader, liar)
  assert(reader.health.isBanned(liar.hints(reader)[0] ?? assert.fail(), clock.nowMs()))
  assert(!reader.health.isBanned(mirror, clock.nowMs()))
})

test('bulk: a download continues when its thread dies', async () => {
  await using mesh = new SwarmMesh()
  const origin = await mesh.add('origin', { bulk: 'reachable' })
  const reader = await mesh.add('reader', { bulk: 'reachable' })
  await origin.store.put(WHOLE)
  origin.fileContent = (bytes) => {
    void reader.thread?.[Symbol.asyncDispose]()
    return bytes
  }
  await fetchFrom(reader, origin)
})

test('bulk: requests to an unresponsive peer fail long before the idle timeout', async () => {
  using directory = temporaryDirectory()
  const clock = systemClock()
  const tls = await openTlsIdentity(
    { clock, random: systemRandom() },
    { directory: directory.path, peerId: 'silent' },
  )
  await using silent = createServer({ key: tls.key, cert: tls.certificate }, (socket) =>
    socket.on('error', () => undefined).resume(),
  )
  const port = await freePort()
  await once(silent.listen(port, '127.0.0.1'), 'listening')
  await using thread = new BulkThread(clock, tls)
  const server = { fileOf: async () => undefined, served: () => undefined }
  const connection = new BulkConnection({ thread, server }, 'silent', {
    host: '127.0.0.1',
    port,
    certificate: tls.digest,
    protocol: 'any',
  })
  assert(await connection.ready)
  const wanted = {
    digest: REF.digest,
    chunks: [{ digest: REF.digest, offset: 0, length: 1 }],
    file: -1,
  }
  assert.deepEqual(await connection.fetchChunks(wanted, () => undefined, never), {
    kind: 'failed',
    message: 'the peer does not answer its requests',
  })
})

test('bulk: frames parse identically however the stream is split, and an oversized frame is rejected', () => {
  const frames = [
    frameOf(FRAME_TYPE.data, 1, TEXT.subarray(0, 40)),
    frameOf(FRAME_TYPE.cancel, 2),
    frameOf(FRAME_TYPE.wait, 0),
  ]
  const stream = Buffer.concat(frames)
  for (let size = 1; size <= stream.byteLength; size++) {
    const read: Buffer[] = []
    const reader = new FrameReader((type, request, body) => read.push(frameOf(type, request, body)))
    for (let at = 0; at < stream.byteLength; at += size) reader.add(stream.subarray(at, at + size))
    assert.deepEqual(read, frames)
  }
  assert.throws(() => new FrameReader(() => undefined).add(Buffer.alloc(9, 0xff)), {
    code: 'MESH0210',
  })
})

test('bulk: pieces are compressed only for a link that is slower than the compressor', () => {
  const countFor = (piece: Uint8Array, mbitPerS: number): number => {
    let nowMs = 0
    const compressor = new Compressor(() => (nowMs += 1))
    const results = Array.from({ length: 66 }, () => compressor.compress(piece, mbitPerS * 125_000))
    return results.filter((result) => result !== undefined).length
  }
  const [text, random] = [TEXT.subarray(0, MIB / 4), WHOLE.subarray(0, MIB / 4)]
  assert.deepEqual([countFor(text, 100), countFor(text, 1000), countFor(random, 100)], [66, 2, 0])
})
