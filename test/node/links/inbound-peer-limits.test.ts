/** Limits on inbound peers, over real connections. @mesh */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { StreamMessageEvent, type Connection, type MessageStream } from '@libp2p/interface'
import { multiaddrConnectionPair } from '@libp2p/utils'
import { yamux } from '@libp2p/yamux'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'
import { pino } from 'pino'
import { InboundPeerLimits } from '../../../src/node/links/inbound-peer-limits.ts'
import { PacedMuxer } from '../../../src/node/links/paced-muxer.ts'
import { PeerTimeBudgets } from '../../../src/node/links/peer-time-budgets.ts'
import { StepClock, turnOver } from '../../store/support.ts'
import { host, PROTOCOL, until } from '../hosts.ts'
import { politeNoise } from '../polite-noise.ts'

test("inbound-peer-limits: a peer's oldest connections are closed at the limit, and its stream limit spans all of them", async () => {
  await using listener = await host(31)
  let streamCount = 0
  await listener.handle(PROTOCOL, { frameBytesMax: 1024, streamsMax: 4 }, (channel) => {
    streamCount += 1
    void channel.closed.then(() => (streamCount -= 1))
  })
  const { tcp } = await import('@libp2p/tcp')
  const peer = await createLibp2p({
    transports: [tcp()],
    connectionEncrypters: [politeNoise()],
    streamMuxers: [yamux()],
    connectionMonitor: { enabled: false },
  })
  const address = multiaddr(listener.listenAddresses()[0] ?? '')
  const connections: Connection[] = []
  for (let count = 0; count < 11; count++)
    connections.push(await peer.dial(address, { force: true }))
  await until(() => connections.filter(({ status }) => status === 'open').length === 8)
  assert(connections.slice(0, 3).every(({ status }) => status !== 'open'))

  const streams = await Promise.all(
    connections.slice(3).map((connection) => connection.newStream(PROTOCOL)),
  )
  await until(() => streams.filter(({ status }) => status === 'open').length === 4)
  assert.equal(streamCount, 4)
  // Closing streams frees capacity for new ones.
  for (const stream of streams) stream.abort(new Error('enough'))
  await until(() => streamCount === 0)
  await connections[10]?.newStream(PROTOCOL)
  await until(() => streamCount === 1)
  await peer.stop()
})

test('inbound-peer-limits: connections from a dial loop are delayed, then admitted as the rate allows', async () => {
  const clock = new StepClock()
  const { gater } = new InboundPeerLimits({ clock, log: pino({ level: 'silent' }) }, {})
  const denied: boolean[] = []
  const come = async (count: number): Promise<void> => {
    for (let at = 0; at < count; at++) {
      const [connection] = multiaddrConnectionPair()
      void Promise.resolve(gater.denyInboundConnection?.(connection)).then((isDenied) => {
        denied.push(isDenied === true)
        connection.abort(new Error('it said nothing'))
      })
      await turnOver()
    }
  }
  await come(200)
  assert.deepEqual(denied.splice(0), Array(200).fill(false))
  await come(30)
  assert.deepEqual(denied, [], 'nobody is told anything')
  clock.step(2_000)
  await turnOver()
  assert.deepEqual(denied, [...Array(20).fill(false), ...Array(10).fill(true)])
})

test('paced-muxer: input from a peer over its time budget is throttled without loss', async () => {
  const clock = new StepClock()
  let workedMs = 0
  const timeBudgets = new PeerTimeBudgets(
    { clock, exactMs: () => workedMs, threadMs: () => workedMs },
    { perSecond: 1000, burst: 10 },
  )
  const pieces: number[] = []
  let sum = 0
  const plain = yamux()()
  const muxer = new PacedMuxer({
    timeBudgets,
    nowMs: () => clock.nowMs(),
    makeEvent: (data) => new StreamMessageEvent(data),
    muxer: {
      protocol: plain.protocol,
      createStreamMuxer(connection: MessageStream) {
        connection.addEventListener('message', ({ data }) => {
          pieces.push(data.byteLength)
          for (const byte of data.subarray()) sum += byte
          workedMs += 20
        })
        // Return a muxer for a dummy connection.
        return plain.createStreamMuxer(multiaddrConnectionPair()[0])
      },
    },
  })
  const [dialler, listener] = multiaddrConnectionPair()
  muxer.pace(listener, 'mallory')
  muxer.createStreamMuxer(listener)
  dialler.send(Buffer.alloc(10_000, 1))
  await until(() => pieces.length === 1)
  assert.deepEqual(pieces, [10_000], 'who has time left is heard at once')
  await turnOver()
  dialler.send(Buffer.alloc(10_000, 1))
  await until(() => Reflect.get(listener, 'readStatus') === 'paused')
  assert.equal(sum, 10_000, 'who is in debt is not heard')
  while (pieces.length < 4) {
    clock.step(1)
    await turnOver()
  }
  assert.deepEqual(pieces, [10_000, 4096, 4096, 1808])
  assert.equal(sum, 20_000)
  assert.equal(clock.nowMs(), 11 + 20 + 20)
  await turnOver()
  dialler.send(Buffer.alloc(1, 1))
  await until(() => Reflect.get(listener, 'readStatus') === 'paused')
  clock.step(20)
  await until(() => sum === 20_001)

  await turnOver()
  dialler.send(Buffer.alloc(1, 1))
  await until(() => Reflect.get(listener, 'readStatus') === 'paused')
  listener.abort(new Error('gone'))
  clock.step(20)
  await turnOver()
  assert.equal(sum, 20_001, 'nobody is left for what an ended connection had to say')
})

test('paced-muxer: a peer that sends but never reads is disconnected', async () => {
  const clock = new StepClock()
  const timeBudgets = new PeerTimeBudgets(
    { clock, exactMs: () => 0, threadMs: () => 0 },
    { perSecond: 1, burst: 1 },
  )
  const muxer = new PacedMuxer({
    timeBudgets,
    nowMs: () => clock.nowMs(),
    makeEvent: (data) => new StreamMessageEvent(data),
    muxer: yamux()(),
  })
  const [dialler, listener] = multiaddrConnectionPair()
  muxer.pace(listener, 'mallory')
  muxer.createStreamMuxer(listener)
  let heardCount = 0
  listener.addEventListener('message', () => (heardCount += 1))
  const say = async (): Promise<void> => {
    const before = heardCount
    // Send a yamux ping, which requires a response.
    dialler.send(Buffer.from([0, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7]))
    await until(() => heardCount > before || listener.status !== 'open')
  }
  listener.writableNeedsDrain = true
  for (let round = 0; round < 3; round++) {
    await say()
    clock.step(60_000)
    await say()
    assert.equal(listener.status, 'open')
    // Simulate a slow peer that still reads.
    if (round < 2) listener.dispatchEvent(new Event('drain'))
    listener.writableNeedsDrain = true
  }
  clock.step(1)
  await say()
  assert.equal(listener.status, 'aborted')
})
