/** The host on loopback: listening, dialling, admission, limits, dead connections. */
import assert from 'node:assert/strict'
import { fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { findListeningPid, type Host } from '../../../src/node/links/libp2p-host.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { StepClock } from '../../store/support.ts'
import { bareAddress, host, LOOPBACK, never, PROTOCOL, until } from '../hosts.ts'

const open = { frameBytesMax: 1024, signal: never }

let listener: Host
let dialer: Host
const accepted: FrameChannel[] = []

before(async () => {
  listener = await host(11)
  dialer = await host(12, { listen: [] })
  await listener.handle(PROTOCOL, { frameBytesMax: 1024, streamsMax: 4 }, (channel) =>
    accepted.push(channel),
  )
})
after(async () => {
  await Promise.all([listener[Symbol.asyncDispose](), dialer[Symbol.asyncDispose]()])
})

/** What `opening` fails with. */
async function failure(opening: Promise<unknown>): Promise<MeshError> {
  try {
    await opening
  } catch (error) {
    assert(error instanceof MeshError, String(error))
    return error
  }
  return assert.fail('it did not fail')
}

async function startHost(
  identity: number,
  listen = LOOPBACK,
): Promise<{ child: ChildProcess; address: string }> {
  const child = fork(
    join(import.meta.dirname, 'idle-host.ts'),
    [String(identity), listen, PROTOCOL],
    { execArgv: [] },
  )
  const [[address]] = await once(child, 'message')
  return { child, address }
}

test('libp2p-host: the peer ID is derived from the seed and appended to the listen addresses', async () => {
  await using again = await host(11)
  assert.equal(again.peerId, listener.peerId)
  assert.match(again.peerId, /^12D3KooW/)
  assert.equal(again.listenAddresses().length, 1)
  assert.match(
    again.listenAddresses()[0] ?? '',
    new RegExp(`^/ip4/127.0.0.1/tcp/[1-9]\\d*/p2p/${again.peerId}$`),
  )
  assert.deepEqual(dialer.listenAddresses(), [])
})

test('libp2p-host: a second channel reuses the existing connection in either direction', async () => {
  await dialer.handle(PROTOCOL, { frameBytesMax: 1024, streamsMax: 4 }, (channel) =>
    accepted.push(channel),
  )
  accepted.length = 0
  const first = await dialer.open({ addresses: listener.listenAddresses() }, PROTOCOL, open)
  assert.equal(first.remotePeer, listener.peerId)
  assert(listener.isConnected(dialer.peerId) && dialer.isConnected(listener.peerId))
  const back = await listener.open({ peerId: dialer.peerId, addresses: [] }, PROTOCOL, open)
  await until(() => accepted.length === 2)
  await back.send(Buffer.from('from the parent'))
  const atDialer = accepted.find(({ remotePeer }) => remotePeer === listener.peerId)
  assert.equal(String(await atDialer?.receive()), 'from the parent')
  await dialer.hangUp(listener.peerId)
  await Promise.all([first.closed, back.closed])
  await until(() => !listener.isConnected(dialer.peerId))
  assert(!dialer.isConnected(listener.peerId))
})

test('libp2p-host: the error for an address in use names the process that holds it', async () => {
  const error = await failure(host(13, { listen: [bareAddress(listener)] }))
  assert.equal(error.code, 'MESH0103')
  assert.equal(error.exit, 69)
  assert.equal(error.where, bareAddress(listener))
  assert(error.message.includes(`process ${process.pid} `), error.message)
})

test('libp2p-host: an unusable listen address is a configuration error', async () => {
  const foreign = await failure(host(13, { listen: ['/ip4/192.0.2.1/tcp/0'] }))
  assert.equal(foreign.code, 'MESH0104')
  assert.match(foreign.message, /\/ip4\/192\.0\.2\.1\/tcp\/0.*EADDRNOTAVAIL/)
  const nonsense = await failure(host(13, { listen: ['127.0.0.1:7421'] }))
  assert.equal(nonsense.code, 'MESH0104')
  assert.match(nonsense.message, /"127\.0\.0\.1:7421" is not a multiaddr/)
})

test('libp2p-host: a link-local address is rejected with an explanation, with or without an interface', async () => {
  for (const address of ['/ip6/fe80::1/tcp/0', '/ip6/fe80::1%eth0/tcp/7421']) {
    const listening = await failure(host(13, { listen: [address] }))
    assert.equal(listening.code, 'MESH0104')
    const dialling = await failure(dialer.open({ addresses: [address] }, PROTOCOL, open))
    assert.equal(dialling.code, 'MESH0120')
    for (const { message } of [listening, dialling])
      assert.match(message, /^fe80::1\S* is a link-local address, which nodes cannot use$/)
  }
})

test('libp2p-host: the process that listens on a port is found, a free port has none', async () => {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const address = server.address()
  const port = typeof address === 'object' && address !== null ? address.port : 0
  assert.equal(findListeningPid(port), process.pid)
  server.close()
  await once(server, 'close')
  assert.equal(findListeningPid(port), undefined)
})

test('libp2p-host: addresses are tried in order, and each failure is reported', async () => {
  const dead = '/ip4/127.0.0.1/tcp/1'
  const channel = await dialer.open(
    { addresses: [dead, ...listener.listenAddresses()] },
    PROTOCOL,
    open,
  )
  assert.equal(channel.remotePeer, listener.peerId)
  await dialer.hangUp(listener.peerId)
  const error = await failure(dialer.open({ addresses: [dead, 'nonsense'] }, PROTOCOL, open))
  assert.equal(error.code, 'MESH0120')
  assert.match(error.message, /tcp\/1: .*ECONNREFUSED.*\n.*"nonsense" is not a multiaddr/)
})

test("libp2p-host: dialing fails if the peer's ID is not the expected one", async () => {
  await using other = await host(14)
  const addresses = [bareAddress(other)]
  const error = await failure(dialer.open({ peerId: listener.peerId, addresses }, PROTOCOL, open))
  assert.equal(error.code, 'MESH0120')
  assert(
    error.message.includes(other.peerId) && error.message.includes(listener.peerId),
    error.message,
  )
  const named = await failure(
    dialer.open({ peerId: listener.peerId, addresses: other.listenAddresses() }, PROTOCOL, open),
  )
  assert.match(named.message, /names another node than/)
  assert(!dialer.isConnected(other.peerId))
})

test('libp2p-host: both sides reject peers that they do not admit, with the reason', async () => {
  await using strict = await host(15, { admits: (peerId) => peerId !== dialer.peerId })
  await strict.handle(PROTOCOL, { frameBytesMax: 1024, streamsMax: 4 }, () =>
    assert.fail('a refused peer got a channel'),
  )
  for (let round = 0; round < 5; round++) {
    const error = await failure(
      dialer.open({ addresses: strict.listenAddresses() }, PROTOCOL, open),
    )
    assert.equal(error.code, 'MESH0123')
    assert(error.message.includes(dialer.peerId), error.message)
  }
  await using wary = await host(16, { listen: [], admits: (peerId) => peerId !== listener.peerId })
  const own = await failure(wary.open({ addresses: listener.listenAddresses() }, PROTOCOL, open))
  assert.equal(own.code, 'MESH0123')
  assert.match(own.message, /this node has joined no mesh, and does not admit/)
})

test('libp2p-host: a peer that is no longer admitted gets no channel and is disconnected', async () => {
  let isWelcome = true
  await using strict = await host(17, { isWelcome: () => isWelcome })
  const taken: FrameChannel[] = []
  await strict.handle(PROTOCOL, { frameBytesMax: 1024, streamsMax: 4 }, (channel) =>
    taken.push(channel),
  )
  const target = { addresses: strict.listenAddresses() }
  await dialer.open(target, PROTOCOL, open)
  await until(() => taken.length === 1)
  strict.beat()
  assert(strict.isConnected(dialer.peerId))

  isWelcome = false
  const late = await dialer.open(target, PROTOCOL, open).catch(() => undefined)
  await late?.closed
  await until(() => !strict.isConnected(dialer.peerId))
  assert.equal(taken.length, 1)

  isWelcome = true
  await dialer.open(target, PROTOCOL, open)
  isWelcome = false
  strict.beat()
  await until(() => !strict.isConnected(dialer.peerId))
})

test('libp2p-host: an unsupported protocol gives MESH0121 and keeps the connection', async () => {
  const error = await failure(
    dialer.open({ addresses: listener.listenAddresses() }, '/mesh/none/1', open),
  )
  assert.equal(error.code, 'MESH0121')
  assert.match(error.message, /does not speak \/mesh\/none\/1, or not yet: a node that starts/)
  assert(dialer.isConnected(listener.peerId))
})

test("libp2p-host: a stream beyond the peer's limit is closed, and earlier ones keep working", async () => {
  accepted.length = 0
  await dialer.hangUp(listener.peerId)
  const channels: FrameChannel[] = []
  for (let count = 0; count < 5; count++)
    channels.push(await dialer.open({ addresses: listener.listenAddresses() }, PROTOCOL, open))
  const last = channels.pop()
  await last?.closed
  assert.equal(await last?.receive(), undefined)
  await until(() => accepted.length === 4)
  for (const channel of channels) await channel.send(Buffer.from('still here'))
  for (const channel of accepted) assert.equal(String(await channel.receive()), 'still here')
  await dialer.hangUp(listener.peerId)
})

test('libp2p-host: 40 nodes of one address connect at once', async () => {
  const nodes = await Promise.all(
    Array.from({ length: 40 }, (_, index) => host(100 + index, { listen: [] })),
  )
  const channels = await Promise.all(
    nodes.map((node) => node.open({ addresses: listener.listenAddresses() }, PROTOCOL, open)),
  )
  for (const channel of channels) await channel.send(Buffer.from('hello'))
  assert(nodes.every((node) => listener.isConnected(node.peerId)))
  await Promise.all(nodes.map((node) => node[Symbol.asyncDispose]()))
})

test('libp2p-host: opening a channel rejects with the abort reason when aborted', async () => {
  const stop = new AbortController()
  const opening = dialer.open({ addresses: ['/ip4/192.0.2.1/tcp/9'] }, PROTOCOL, {
    ...open,
    signal: stop.signal,
  })
  stop.abort(new Error('never mind'))
  await assert.rejects(opening, /never mind/)
  await assert.rejects(
    dialer.open({ addresses: listener.listenAddresses() }, PROTOCOL, {
      ...open,
      signal: stop.signal,
    }),
    /never mind/,
  )
})

test('libp2p-host: a connection to a hung process times out and is redialed', async () => {
  const clock = new StepClock()
  await using node = await host(17, { listen: [], clock })
  const { child, address } = await startHost(18)
  const old = await node.open({ addresses: [address] }, PROTOCOL, open)
  child.kill('SIGSTOP')
  const error = await clock.run(failure(node.open({ addresses: [address] }, PROTOCOL, open)))
  assert.equal(error.code, 'MESH0120')
  assert.match(error.message, /no answer within 5 s/)
  assert.equal(await old.receive(), undefined)
  child.kill('SIGCONT')
  const channel = await node.open({ addresses: [address] }, PROTOCOL, open)
  await channel.send(Buffer.from('back'))
  assert.equal(String(await channel.receive()), 'back')
  child.kill('SIGKILL')
  assert.equal(await channel.receive(), undefined)
  await until(() => !node.isConnected(channel.remotePeer))
})

test('libp2p-host: connections from a lost local address are closed and can be redialed', async () => {
  let own = ['127.0.0.1', '192.0.2.7']
  await using laptop = await host(21, { listen: [], ownAddresses: () => own })
  const addresses = listener.listenAddresses()
  const channel = await laptop.open({ addresses }, PROTOCOL, open)
  own = ['127.0.0.1']
  laptop.beat()
  assert(laptop.isConnected(listener.peerId), 'it used the other one')
  own = ['192.0.2.7']
  laptop.beat()
  assert.equal(await channel.receive(), undefined)
  assert(!laptop.isConnected(listener.peerId))
  const again = await laptop.open({ addresses }, PROTOCOL, open)
  laptop.beat()
  assert(laptop.isConnected(listener.peerId), 'a connection from no known address is left alone')
  again.hangUp?.()
  await until(() => !laptop.isConnected(listener.peerId))
})

test("libp2p-host: a peer's new connection replaces its old one at once", async () => {
  await using earlier = await host(22, { listen: [] })
  await using now = await host(22, { listen: [] })
  await using parent = await host(23)
  const taken: FrameChannel[] = []
  const options = { frameBytesMax: 1024, streamsMax: 4, isOnlyOne: true }
  await parent.handle(PROTOCOL, options, (channel) => taken.push(channel))
  const addresses = parent.listenAddresses()
  const old = await earlier.open({ addresses }, PROTOCOL, open)
  await until(() => taken.length === 1)
  // Connections are ordered by their start time in milliseconds.
  const startMs = Date.now()
  await until(() => Date.now() > startMs)
  const channel = await now.open({ addresses }, PROTOCOL, open)
  assert.equal(await old.receive(), undefined)
  await until(() => taken.length === 2)
  await channel.send(Buffer.from('back'))
  assert.equal(String(await taken[1]?.receive()), 'back')
})

test('libp2p-host: disposing ends every channel and leaves nothing that keeps a process alive', async () => {
  const own = await host(19)
  const peer = await host(20, { listen: [] })
  const got = Promise.withResolvers<FrameChannel>()
  await own.handle(PROTOCOL, { frameBytesMax: 1024, streamsMax: 4 }, got.resolve)
  const channel = await peer.open({ addresses: own.listenAddresses() }, PROTOCOL, open)
  await own[Symbol.asyncDispose]()
  assert.equal(await channel.receive(), undefined)
  assert.equal(await (await got.promise).receive(), undefined)
  await peer[Symbol.asyncDispose]()
  await until(
    () =>
      findListeningPid(Number(/tcp\/(\d+)/.exec(own.listenAddresses()[0] ?? '')?.[1])) ===
      undefined,
  )
})
