/** `/mesh/work/1` over channels in memory with a stepped clock, and over libp2p where the transport matters. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import { MeshError } from '../../../src/base/errors.ts'
import {
  openPeerLink,
  type LinkHandlers,
  type PeerLink,
} from '../../../src/node/links/peer-link.ts'
import { decodeObject, encodeCbor, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { WORK_FRAME_BYTES_MAX, type FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import {
  ApiResponse,
  WorkMessage,
  type NodeRpcCall,
  type DesiredStateMessage,
  type HelloMessage,
  type SyncMessage,
} from '../../../src/wire/work/work-messages.ts'
import { log, StepClock, turnOver } from '../../store/support.ts'
import { memoryChannels } from '../../support/memory-channel.ts'
import { hello, never, until } from '../hosts.ts'

/** Two valid peer ids. */
const CHILD = `12D3KooW${'A'.repeat(44)}`
const PARENT = `12D3KooW${'B'.repeat(44)}`

const PROOF = new Uint8Array(8)
const EVENTS: NodeRpcCall = { method: 'events', request: 'r-aaaaaa', proof: PROOF, hops: 0 }
const REFUSE: LinkHandlers = {
  onCall: () => Promise.reject(new MeshError('MESH0603', 'not here', { hints: ['elsewhere'] })),
}

interface Ends {
  readonly clock: StepClock
  readonly child: PeerLink
  readonly parent: PeerLink
  readonly channels: [FrameChannel, FrameChannel]
}

async function links(options: { child?: LinkHandlers; parent?: LinkHandlers } = {}): Promise<Ends> {
  const clock = new StepClock()
  const channels = memoryChannels({ remotePeers: [PARENT, CHILD] })
  const [child, parent] = await Promise.all([
    openPeerLink(
      { channel: channels[0], clock, log },
      { hello: hello(CHILD, 'child'), handlers: () => options.child ?? REFUSE, signal: never },
    ),
    openPeerLink(
      { channel: channels[1], clock, log },
      { hello: hello(PARENT, 'parent'), handlers: () => options.parent ?? REFUSE, signal: never },
    ),
  ])
  return { clock, child, parent, channels }
}

/** A link whose other end is the bare channel. */
async function halfLink(
  handlers: LinkHandlers = REFUSE,
): Promise<{ link: PeerLink; channel: FrameChannel; peer: FrameChannel; clock: StepClock }> {
  const clock = new StepClock()
  const [channel, peer] = memoryChannels({ remotePeers: [PARENT, CHILD] })
  await peer.send(encodeObject(WorkMessage, hello(PARENT, 'parent')))
  const link = await openPeerLink(
    { channel, clock, log },
    { hello: hello(CHILD, 'child'), handlers: () => handlers, signal: never },
  )
  await peer.receive()
  return { link, channel, peer, clock }
}

async function receive(channel: FrameChannel): Promise<WorkMessage> {
  return decodeObject(WorkMessage, (await channel.receive()) ?? new Uint8Array(), 'message')
}

function post(channel: FrameChannel, message: WorkMessage): Promise<void> {
  return channel.send(encodeObject(WorkMessage, message))
}

function sync(seq: number): SyncMessage {
  return {
    type: 'sync',
    seq,
    ackSeq: 0,
    state: 'ready',
    note: '',
    environments: [],
    capacity: { cpus: 1, memoryBytes: 1, diskBytes: 1 },
    running: [],
    finished: [],
  }
}

function desired(seq: number): DesiredStateMessage {
  return {
    type: 'desired',
    seq,
    ackSeq: 0,
    epoch: 1,
    grants: [],
    limits: [],
    cancel: [],
    ack: [],
    tools: [],
  }
}

const answer = (body: string): Uint8Array<ArrayBuffer> =>
  encodeObject(ApiResponse, { status: 200, body })

async function failure(promise: Promise<unknown>): Promise<MeshError> {
  try {
    await promise
  } catch (error) {
    assert(error instanceof MeshError, String(error))
    return error
  }
  return assert.fail('it did not fail')
}

test("peer-link: each end receives the other's hello", async () => {
  const { child, parent } = await links()
  assert.equal(child.peerId, PARENT)
  assert.equal(child.remote.record.name, 'parent')
  assert.equal(parent.remote.record.name, 'child')
  child.close('enough')
  child.close('again')
  assert.equal(await child.closed, 'enough')
  assert.equal(await parent.closed, 'the peer hung up')
})

const OTHER = `12D3KooW${'C'.repeat(44)}`
const FIRST_FRAMES: readonly (readonly [string, Uint8Array, string, RegExp])[] = [
  [
    'one that is not who it says',
    encodeObject(WorkMessage, hello(OTHER, 'liar')),
    'MESH0123',
    /says that it is 12D3KooWCCC/,
  ],
  [
    'one that begins with a sync',
    encodeObject(WorkMessage, sync(1)),
    'MESH0210',
    /hello of 12D3KooWBBB/,
  ],
  ['one that sends noise', Buffer.from('GET / HTTP/1.1\r\n'), 'MESH0210', /not dag-cbor/],
]
for (const [what, frame, code, message] of FIRST_FRAMES) {
  test(`peer-link: the handshake fails with ${what}`, async () => {
    const [channel, peer] = memoryChannels({ remotePeers: [PARENT, CHILD] })
    await peer.send(frame)
    const error = await failure(
      openPeerLink(
        { channel, clock: new StepClock(), log },
        { hello: hello(CHILD, 'child'), handlers: () => REFUSE, signal: never },
      ),
    )
    assert.equal(error.code, code)
    assert.match(error.message, message)
    await peer.closed
  })
}

test('peer-link: a peer that hangs up before its hello is reported as unreachable', async () => {
  const [channel, peer] = memoryChannels({ remotePeers: [PARENT, CHILD] })
  peer.close()
  const error = await failure(
    openPeerLink(
      { channel, clock: new StepClock(), log },
      { hello: hello(CHILD, 'child'), handlers: () => REFUSE, signal: never },
    ),
  )
  assert.equal(error.code, 'MESH0120')
  assert.equal(error.message, `${PARENT} hung up before its hello`)
})

test('peer-link: waiting for a hello times out after 10 s and can be aborted', async () => {
  const clock = new StepClock()
  const [channel, peer] = memoryChannels()
  const opening = failure(
    openPeerLink(
      { channel, clock, log },
      { hello: hello(CHILD, 'child'), handlers: () => REFUSE, signal: never },
    ),
  )
  clock.step(9_999)
  await turnOver()
  clock.step(1)
  assert.match((await opening).message, /did not say hello within 10 s/)
  await peer.closed
  const stop = new AbortController()
  const [second, other] = memoryChannels()
  const aborted = openPeerLink(
    { channel: second, clock, log },
    { hello: hello(CHILD, 'child'), handlers: () => REFUSE, signal: stop.signal },
  )
  stop.abort(new Error('never mind'))
  await assert.rejects(aborted, /never mind/)
  await other.closed
})

test('peer-link: of the sync messages requested in one tick, only the last is built and sent', async () => {
  const got: string[] = []
  const { child, parent } = await links({
    parent: { ...REFUSE, onSync: ({ seq }) => got.push(`sync ${seq}`) },
    child: { ...REFUSE, onDesired: ({ seq }) => got.push(`desired ${seq}`) },
  })
  let made = 0
  for (let seq = 1; seq <= 100; seq++)
    child.requestSync(() => {
      made += 1
      return sync(seq)
    })
  parent.requestDesired(() => undefined)
  await until(() => got.length === 1)
  parent.requestDesired(() => desired(7))
  await until(() => got.length === 2)
  assert.deepEqual(got, ['sync 100', 'desired 7'])
  assert.equal(made, 1)
})

test('peer-link: sync messages are neither built nor queued while the peer does not read', async () => {
  const { link, peer } = await halfLink()
  let made = 0
  const big = 'x'.repeat(1000)
  const make = (): SyncMessage => {
    made += 1
    return { ...sync(made), note: big, environments: [] }
  }
  for (let round = 0; round < 500; round++) {
    link.requestSync(make)
    await turnOver()
  }
  assert(made < 100, `${made} syncs were made for a peer that reads none`)
  const blockedAt = made
  for (let seq = 1; seq <= blockedAt + 1; seq++) {
    const message = await receive(peer)
    assert(message.type === 'sync' && message.seq === seq)
  }
  assert.equal(made, blockedAt + 1)
  link.close('done')
})

test('peer-link: a call returns its response, or an error with code, message and hints', async () => {
  const calls: string[] = []
  const { child, parent } = await links({
    parent: {
      onCall: async (call, { peerId }) => {
        calls.push(`${call.method} from ${peerId}`)
        if (call.method === 'events') throw new Error('a bug\0')
        return answer(call.method)
      },
    },
  })
  const call: NodeRpcCall = {
    method: 'api',
    verb: 'GET',
    path: '/api/jobs',
    body: '',
    proof: PROOF,
    hops: 0,
  }
  const answers = await Promise.all(
    Array.from({ length: 50 }, () => child.call(call, ApiResponse, { signal: never })),
  )
  assert(answers.every(({ body }) => body === 'api'))
  assert.equal(calls[0], `api from ${CHILD}`)
  const refused = await failure(parent.call(call, ApiResponse, { signal: never }))
  assert.deepEqual(
    [refused.code, refused.message, refused.hints],
    ['MESH0603', 'not here', ['elsewhere']],
  )
  const bug = await failure(child.call(EVENTS, ApiResponse, { signal: never }))
  assert.deepEqual([bug.code, bug.message], ['MESH0001', 'a bug\u{fffd}'])
  const wrong = await failure(child.call(call, z.object({ other: z.string() }), { signal: never }))
  assert.equal(wrong.code, 'MESH0210')
})

test('peer-link: a long error is truncated safely, even inside a surrogate pair', async () => {
  for (const before of ['', 'x']) {
    const text = before + '🎉'.repeat(10_000)
    const { child } = await links({
      parent: {
        onCall: () => Promise.reject(new MeshError('MESH0601', text, { hints: [text] })),
      },
    })
    const told = await failure(child.call(EVENTS, ApiResponse, { signal: never }))
    assert.equal(told.code, 'MESH0601')
    assert(text.startsWith(told.message.slice(0, -1)) && told.message.length > 16_000)
    child.close('enough')
  }
})

test('peer-link: an unknown error code from a newer peer is kept in the message', async () => {
  const { link, peer } = await halfLink()
  const calling = failure(link.call(EVENTS, ApiResponse, { signal: never }))
  const call = await receive(peer)
  assert(call.type === 'call')
  await post(peer, {
    type: 'answer',
    id: call.id,
    body: null,
    error: { code: 'MESH0999', message: 'too green', hints: ['wait'] },
    done: true,
  })
  const error = await calling
  assert.deepEqual(
    [error.code, error.message, error.hints],
    ['MESH0505', 'MESH0999: too green', ['wait']],
  )
})

test('peer-link: a response stream delivers all its messages and ends', async () => {
  const { child } = await links({
    parent: {
      async *onCall() {
        for (let count = 0; count < 300; count++) yield answer(String(count))
      },
    },
  })
  const bodies: string[] = []
  for await (const { body } of child.stream(EVENTS, ApiResponse, { signal: never }))
    bodies.push(body)
  assert.deepEqual(
    bodies,
    Array.from({ length: 300 }, (_, count) => String(count)),
  )
})

test('peer-link: a failing stream delivers its earlier messages before the error', async () => {
  const { child } = await links({
    parent: {
      async *onCall() {
        yield answer('one')
        throw new MeshError('MESH0601', 'gone')
      },
    },
  })
  const stream = child.stream(EVENTS, ApiResponse, { signal: never })[Symbol.asyncIterator]()
  assert.equal((await stream.next()).value.body, 'one')
  assert.equal((await failure(stream.next())).code, 'MESH0601')
})

test('peer-link: a streaming handler gets backpressure, and stops when the caller leaves or aborts', async () => {
  let yielded = 0
  const ended: string[] = []
  const handlers: LinkHandlers = {
    async *onCall(_, { signal }) {
      signal.addEventListener('abort', () => ended.push(String(signal.reason)))
      for (;;) {
        yielded += 1
        yield answer('x'.repeat(10_000))
      }
    },
  }
  const { link, peer } = await halfLink(handlers)
  await post(peer, { type: 'call', id: 1, call: EVENTS })
  for (let turns = 0; turns < 200; turns++) await turnOver()
  assert(yielded > 0 && yielded < 50, `${yielded} answers were made for a peer that reads none`)
  await post(peer, { type: 'abort', id: 1 })
  await until(() => ended.length === 1)
  assert.match(ended[0] ?? '', /the caller gave up/)
  link.close('done')

  const pair = await links({ parent: handlers })
  for await (const { body } of pair.child.stream(EVENTS, ApiResponse, { signal: never }))
    if (body !== '') break
  await until(() => ended.length === 2)
  const stop = new AbortController()
  await assert.rejects(async () => {
    for await (const { body } of pair.child.stream(EVENTS, ApiResponse, { signal: stop.signal }))
      if (body !== '') stop.abort(new Error('never mind'))
  }, /never mind/)
  await until(() => ended.length === 3)
  pair.child.close('done')
})

test('peer-link: a caller that reads too slowly fails its call but keeps the link', async () => {
  const { child } = await links({
    parent: {
      async *onCall() {
        for (let count = 0; count < 5000; count++) yield answer('')
      },
    },
  })
  const stream = child.stream(EVENTS, ApiResponse, { signal: never })[Symbol.asyncIterator]()
  await stream.next()
  for (let turns = 0; turns < 2000; turns++) await turnOver()
  const error = await failure(stream.next())
  assert.equal(error.code, 'MESH0505')
  assert.match(error.message, /read too slowly/)
  assert.equal((await child.call(EVENTS, ApiResponse, { signal: never })).body, '')
})

test('peer-link: concurrent calls are limited on both sides', async () => {
  const { child } = await links({ parent: { onCall: () => new Promise(() => {}) } })
  const stop = new AbortController()
  const calls = Array.from({ length: 1024 }, () =>
    failure(child.call(EVENTS, ApiResponse, { signal: stop.signal })),
  )
  const one = await failure(child.call(EVENTS, ApiResponse, { signal: never }))
  assert.equal(one.code, 'MESH0303')
  assert.match(one.message, /busy: 1024 calls to parent/)
  // The peer answers 256 at once, and refuses the rest.
  const refused = await Promise.all(calls.slice(256))
  assert(
    refused.every(({ code, message }) => code === 'MESH0303' && /busy: 256 calls/.test(message)),
  )
  child.close('done')
  assert((await Promise.all(calls.slice(0, 256))).every(({ code }) => code === 'MESH0505'))
})

test('peer-link: closing the link fails outgoing calls and aborts incoming ones', async () => {
  const aborted = Promise.withResolvers<void>()
  const { child, parent } = await links({
    parent: {
      onCall: (_, { signal }) => {
        signal.addEventListener('abort', () => aborted.resolve())
        return new Promise(() => {})
      },
    },
  })
  const calling = failure(child.call(EVENTS, ApiResponse, { signal: never }))
  await turnOver()
  parent.close('going')
  const error = await calling
  assert.deepEqual(
    [error.code, error.message],
    ['MESH0505', 'the link to parent closed: the peer hung up'],
  )
  await aborted.promise
  assert.equal((await failure(child.call(EVENTS, ApiResponse, { signal: never }))).code, 'MESH0505')
})

const BAD_FRAMES: readonly (readonly [string, Uint8Array, RegExp])[] = [
  ['a second hello', encodeObject(WorkMessage, hello(PARENT, 'parent')), /a second hello/],
  ['an unknown type', encodeCbor({ type: 'surprise' }), /message at type/],
  ['a field over its limit', encodeCbor({ ...sync(1), note: 'x'.repeat(2000) }), /message at note/],
  ['no cbor', Buffer.from([0xff, 0xff]), /not dag-cbor/],
  ['nothing', new Uint8Array(), /not dag-cbor/],
]
for (const [what, frame, message] of BAD_FRAMES) {
  test(`peer-link: ${what} closes the link`, async () => {
    const { link, peer } = await halfLink()
    await peer.send(frame)
    assert.match(await link.closed, /^bad message: /)
    assert.match(await link.closed, message)
    await peer.closed
  })
}

test('peer-link: reusing the ID of an active call closes the link', async () => {
  const { link, peer } = await halfLink({ onCall: () => new Promise(() => {}) })
  await post(peer, { type: 'call', id: 5, call: EVENTS })
  await post(peer, { type: 'call', id: 5, call: EVENTS })
  assert.match(await link.closed, /call 5 twice/)
})

test('peer-link: answers and aborts for unknown calls are ignored', async () => {
  const { link, peer } = await halfLink({ onCall: () => Promise.resolve(answer('yes')) })
  await post(peer, { type: 'answer', id: 77, body: null, done: true })
  await post(peer, { type: 'abort', id: 77 })
  await post(peer, { type: 'call', id: 1, call: EVENTS })
  const message = await receive(peer)
  assert(message.type === 'answer' && message.id === 1 && message.done)
  link.close('done')
})

test('peer-link: an answer too large for a frame fails its call only', async () => {
  const { child } = await links({
    parent: {
      onCall: (call) =>
        Promise.resolve(
          call.method === 'api' ? answer('ok') : new Uint8Array(WORK_FRAME_BYTES_MAX),
        ),
    },
  })
  const error = await failure(child.call(EVENTS, ApiResponse, { signal: never }))
  assert.equal(error.code, 'MESH0211')
  const api: NodeRpcCall = {
    method: 'api',
    verb: 'GET',
    path: '/',
    body: '',
    proof: PROOF,
    hops: 0,
  }
  assert.equal((await child.call(api, ApiResponse, { signal: never })).body, 'ok')
})

test('peer-link: 30 s of silence close the link and its connection, and any message resets the timer', async () => {
  const { link, channel, peer, clock } = await halfLink()
  let isHungUp = false
  channel.hangUp = () => {
    isHungUp = true
  }
  for (let round = 0; round < 3; round++) {
    for (let step = 0; step < 5; step++) clock.step(5_000)
    await post(peer, desired(round))
    await turnOver()
  }
  for (let step = 0; step < 5; step++) clock.step(5_000)
  await turnOver()
  assert(!isHungUp)
  clock.step(5_000)
  assert.equal(await link.closed, 'silent for 30 s')
  assert(isHungUp)
})

test('peer-link: a pause of the local process does not count as silence of the peer', async () => {
  const { link, clock } = await halfLink()
  clock.stand(3_600_000)
  let isClosed = false
  void link.closed.then(() => {
    isClosed = true
  })
  await turnOver()
  assert(!isClosed)
  link.close('done')
})

test('peer-link: a handler that throws closes the link with its reason', async () => {
  const { link, peer } = await halfLink({
    ...REFUSE,
    onSync: () => {
      throw new Error('cannot take it')
    },
  })
  await post(peer, sync(1))
  assert.match(await link.closed, /cannot take it/)
})

test('peer-link: a sync requested while the handlers are being created reaches the peer', async () => {
  const clock = new StepClock()
  const channels = memoryChannels({ remotePeers: [PARENT, CHILD] })
  const got = Promise.withResolvers<number>()
  const open = (
    channel: FrameChannel,
    own: HelloMessage,
    handlers: (link: PeerLink) => LinkHandlers,
  ): Promise<PeerLink> =>
    openPeerLink({ channel, clock, log }, { hello: own, handlers, signal: never })
  await Promise.all([
    open(channels[0], hello(CHILD, 'child'), (link) => {
      link.requestSync(() => sync(3))
      return REFUSE
    }),
    open(channels[1], hello(PARENT, 'parent'), () => ({
      ...REFUSE,
      onSync: ({ seq }) => got.resolve(seq),
    })),
  ])
  assert.equal(await got.promise, 3)
})
