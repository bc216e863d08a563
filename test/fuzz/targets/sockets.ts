/** Fuzzes the code that reads from the sockets of mirrors, peers and builds. */
import assert from 'node:assert/strict'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { brotliCompressSync, deflateSync, gzipSync, zstdCompressSync } from 'node:zlib'
import { tcp } from '@libp2p/tcp'
import { yamux } from '@libp2p/yamux'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'
import { systemClock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { JobCountSocket, makeToken } from '../../../src/jobserver/count-socket.ts'
import { SourceError } from '../../../src/store/blob-source.ts'
import { openHttpSource } from '../../../src/store/http-source.ts'
import { encodeBlobHeader } from '../../../src/wire/blobs/blob-batch.ts'
import { CHUNK_BYTES_MIN, encodeChunkList } from '../../../src/wire/blobs/chunk-list.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { host, never, PROTOCOL } from '../../node/hosts.ts'
import { politeNoise } from '../../node/polite-noise.ts'
import type { Dice } from '../../sim/dice.ts'
import { temporaryDirectory, turnOver } from '../../store/support.ts'
import { mutated, randomBytes } from '../mutate.ts'
import { BYTES, type Machine, type Started } from '../target.ts'
import { storeHostileBatch } from '../../support/batches.ts'

const BLOB = Buffer.from('the bytes of a blob')
const REF = { digest: sha256(BLOB), size: BLOB.byteLength }
/** Content of a decompression bomb. */
const BOMB = Buffer.alloc(64 * 1024 * 1024)
const LIST = encodeChunkList({
  digest: REF.digest,
  size: CHUNK_BYTES_MIN,
  chunks: [{ digest: REF.digest, offset: 0, length: CHUNK_BYTES_MIN }],
})

function answer(status: string, headers: readonly string[], body: Uint8Array): Buffer {
  const length = `Content-Length: ${body.byteLength}`
  return Buffer.concat([
    Buffer.from([`HTTP/1.1 ${status}`, length, ...headers, '', ''].join('\r\n')),
    body,
  ])
}

const encoded = (encoding: string, body: Uint8Array): Buffer =>
  answer('200 OK', [`Content-Encoding: ${encoding}`], body)

const ANSWERS = [
  answer('200 OK', [], BLOB),
  answer('200 OK', [], LIST),
  answer('200 OK', [], Buffer.concat([encodeBlobHeader(REF), BLOB])),
  answer('206 Partial Content', [`Content-Range: bytes 5-18/${REF.size}`], BLOB.subarray(5)),
  answer('404 Not Found', [], Buffer.from('no\n')),
  Buffer.from('HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nthe b\r\n0\r\n\r\n'),
  encoded('gzip', gzipSync(BLOB)),
  encoded('deflate', deflateSync(BLOB)),
  encoded('br', brotliCompressSync(BLOB)),
  encoded('zstd', zstdCompressSync(BLOB)),
  encoded('gzip', gzipSync(BOMB)),
  encoded('br', brotliCompressSync(BOMB.subarray(0, 4 * 1024 * 1024))),
  encoded('zstd', zstdCompressSync(BOMB)),
]

/** Fuzzes the HTTP blob client with arbitrary responses. */
async function startHttpSource(): Promise<Started> {
  let next: Uint8Array = new Uint8Array()
  const server = createServer((socket) => {
    socket.on('error', () => undefined)
    socket.on('data', () => socket.end(next))
  })
  await new Promise<void>((resolve) => void server.listen(0, '127.0.0.1', resolve))
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const clock = systemClock()
  const url = `http://127.0.0.1:${address.port}`
  const sources = (['peer', 'mirror'] as const).map((kind) =>
    openHttpSource({ clock }, { url, kind }),
  )
  return {
    async play(dice) {
      next = mutated(dice, ANSWERS, BYTES)
      const source = dice.pick(sources)
      const options = { signal: never }
      try {
        switch (dice.between(0, 3)) {
          case 0: {
            const offsetBytes = dice.pick([0, 5])
            let given = 0
            for await (const bytes of (await source.fetch(REF, { offsetBytes, ...options })) ?? [])
              given += bytes.byteLength
            assert(given <= REF.size - offsetBytes, `${given} bytes were given`)
            return
          }
          case 1:
            await storeHostileBatch(source.fetchMany?.([REF], options))
            return
          case 2:
            await source.chunkList?.(REF.digest, options)
            return
          default:
            assert(!Number.isNaN(await source.sizeOf(REF.digest, options)))
        }
      } catch (error) {
        if (!(error instanceof SourceError)) throw error
      }
    },
    async [Symbol.asyncDispose]() {
      for (const source of sources) await source[Symbol.asyncDispose]()
      await new Promise((resolve) => server.close(resolve))
    },
  }
}

const FRAME_BYTES_MAX = 64 * 1024

function headOf(length: number): Buffer {
  const head = Buffer.alloc(4)
  head.writeUInt32BE(length)
  return head
}

/** Sends randomly split frames and then a truncated or oversized one. All earlier frames must arrive. */
async function startFrames(): Promise<Started> {
  const listener = await host(1)
  const raw = await createLibp2p({
    transports: [tcp()],
    connectionEncrypters: [politeNoise()],
    streamMuxers: [yamux()],
    connectionMonitor: { enabled: false },
  })
  let accept: (channel: FrameChannel) => void = () => undefined
  await listener.handle(PROTOCOL, { frameBytesMax: FRAME_BYTES_MAX, streamsMax: 64 }, (channel) =>
    accept(channel),
  )
  const addresses = listener.listenAddresses().map((text) => multiaddr(text))
  return {
    async play(dice) {
      const accepted = new Promise<FrameChannel>((resolve) => (accept = resolve))
      const stream = await raw.dialProtocol(addresses, PROTOCOL)
      const frames = Array.from({ length: dice.between(0, 20) }, () =>
        randomBytes(dice, dice.pick([0, 1, 3, 100, 5_000, FRAME_BYTES_MAX])),
      )
      const end = dice.pick([
        Buffer.alloc(0),
        headOf(10).subarray(0, dice.between(1, 3)),
        Buffer.concat([headOf(10), Buffer.alloc(9)]),
        Buffer.concat([headOf(FRAME_BYTES_MAX + 1), Buffer.alloc(100)]),
        headOf(2 ** 32 - 1),
      ])
      const bytes = Buffer.concat([
        ...frames.flatMap((frame) => [headOf(frame.byteLength), frame]),
        end,
      ])
      const channel = await accepted
      const reading = (async () => {
        for (const frame of frames) {
          const received = await channel.receive()
          // A protocol violation closes the channel at once, and drops unread frames.
          if (received === undefined && end.byteLength >= 4 && end.readUInt32BE() > FRAME_BYTES_MAX)
            return
          assert(received !== undefined, 'a frame is missing')
          assert(frame.equals(received), 'a frame has changed')
        }
        assert.equal(await channel.receive(), undefined)
      })()
      for (let at = 0; at < bytes.byteLength;) {
        const length = dice.pick([1, 3, 4, 1_000, 100_000])
        if (stream.status !== 'open') break
        stream.send(bytes.subarray(at, at + length))
        at += length
        if (dice.chance(0.1)) await turnOver()
      }
      if (stream.status === 'open') await stream.close()
      await reading
      channel.close()
      await channel.closed
    },
    async [Symbol.asyncDispose]() {
      await raw.stop()
      await listener[Symbol.asyncDispose]()
    },
  }
}

/** Fuzzes the socket from which a build's tools read their job count. */
async function startBuildSocket(): Promise<Started> {
  const directory = temporaryDirectory()
  const path = join(directory.path, 'socket')
  const token = makeToken(systemRandom())
  const socket = await JobCountSocket.open({ clock: systemClock() }, path)
  socket.admit(token)
  socket.set(3)
  const hellos = [`${token}\n`, `  ${token}\r\nmore`, 'x\n'].map((text) => Buffer.from(text))
  const say = async (dice: Dice): Promise<void> => {
    const client = connect(path)
    let told = ''
    client.on('error', () => undefined)
    client.on('data', (bytes) => (told += bytes.toString('latin1')))
    const words = mutated(dice, hellos, BYTES)
    const cut = dice.between(0, words.byteLength)
    client.write(words.subarray(0, cut))
    await turnOver()
    client.end(words.subarray(cut))
    while (!client.closed) await turnOver()
    if (!words.toString().includes(token)) assert.equal(told, '', 'a stranger was told')
  }
  return {
    async play(dice) {
      await Promise.all(Array.from({ length: dice.between(1, 5) }, () => say(dice)))
      socket.set(dice.between(0, 5))
      while (socket.clientCount > 0) await turnOver()
    },
    async [Symbol.asyncDispose]() {
      await socket[Symbol.asyncDispose]()
      directory[Symbol.dispose]()
    },
  }
}

export const SOCKETS: readonly Machine[] = [
  { name: 'http-source', start: startHttpSource, testIterations: 80 },
  { name: 'frames', start: startFrames, testIterations: 30 },
  { name: 'build-socket', start: startBuildSocket },
]
