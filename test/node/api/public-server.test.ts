/** The public port for TLS and plain HTTP: authorization, blob reads by peers, and stalled connections. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, get, type ClientRequest, type IncomingMessage } from 'node:http'
import { get as getTls } from 'node:https'
import { connect, type Socket } from 'node:net'
import { networkInterfaces } from 'node:os'
import { test, type TestContext } from 'node:test'
import { createServer as createTlsServer, TLSSocket } from 'node:tls'
import { pino } from 'pino'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { BlobAccessGate } from '../../../src/node/blobs/gate.ts'
import type { TlsIdentity } from '../../../src/node/blobs/tls-identity.ts'
import { openPublicServer } from '../../../src/node/api/public-server.ts'
import {
  LISTENER_LIMITS,
  openListener,
  type ListenerLimits,
} from '../../../src/node/api/tls-or-plain.ts'
import { openFetcher } from '../../../src/store/fetcher.ts'
import { casRoutes } from '../../../src/store/http-routes.ts'
import { openHttpSource, type HttpSource } from '../../../src/store/http-source.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { mintToken, ACCESS_TOKEN_TTL_MS } from '../../../src/wire/trust/access-token.ts'
import type { BlobRef } from '../../../src/wire/core/digest.ts'
import { ROLES, type Role } from '../../../src/wire/trust/roles.ts'
import { bytesOf, readAll, refOf } from '../../contract/blob-store.ts'
import { StepClock, turnOver } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import { rolesFor } from '../../wire/trust/role-table.ts'
import { never, until } from '../hosts.ts'
import { ManualClock } from '../manual-clock.ts'
import { NodePort } from '../../../src/client/remote/node-port.ts'
import { acceptHttpChannel } from '../../../src/io/net/http-channel.ts'
import {
  DELEGATION_HEADER,
  signDelegation,
  type Delegation,
} from '../../../src/wire/trust/delegation.ts'
import { tlsIdentityOf } from '../../support/tls-identity.ts'
import { blobsIn } from '../../support/batches.ts'

const log = pino({ level: 'silent' })
const ROOT = signerOf('root')
const CLIENT = signerOf('client')
const SERVER = signerOf('server')
const MEMBER = signerOf('member')
const LOOPBACK = { host: '127.0.0.1', port: 0 }
const BLOB = bytesOf(1_000_000)

const SERVER_TLS = await tlsIdentityOf('server')
const CLIENT_TLS = await tlsIdentityOf('client')
const OTHER_TLS = await tlsIdentityOf('other')

/** Starts a server with one blob that accepts tokens issued by the root. */
async function node(t: TestContext, more: { isOpen?: boolean; host?: string } = {}) {
  const clock = systemClock()
  const store = openMemoryBlobStore()
  await store.put(BLOB)
  const gateClock = new ManualClock(clock.wallMs())
  const state: {
    issuer: string | undefined
    first: Promise<void>
    sessions: boolean[]
    revoked?: string
  } = { issuer: ROOT.peerId, first: Promise.resolve(), sessions: [] }
  const gate = new BlobAccessGate(
    { clock: gateClock, tokens: state, isRevoked: (peerId) => peerId === state.revoked },
    { isOpen: more.isOpen ?? false, peerId: SERVER.peerId },
  )
  const routes = casRoutes({ store, actions: { find: async () => undefined }, log })
  const server = await openPublicServer(
    {
      clock,
      log,
      gate,
      web: { isFor: () => false, serve: () => Promise.resolve() },
      cas(request, response) {
        if (request.socket instanceof TLSSocket)
          state.sessions.push(request.socket.isSessionReused())
        return routes(request, response)
      },
      acceptJobs: (_, response) =>
        Boolean(acceptHttpChannel(response, { remotePeer: '', frameBytesMax: 1 })),
      metrics: async () => 'metrics\n',
      failing: () => [],
    },
    { listen: { ...LOOPBACK, host: more.host ?? LOOPBACK.host }, tls: SERVER_TLS },
  )
  t.after(() => server[Symbol.asyncDispose]())
  return { port: server.address.port, store, state, gate, gateClock }
}

interface How {
  readonly token?: (refused?: string) => string
  readonly certificate?: TlsIdentity['digest']
  readonly own?: TlsIdentity
  readonly clock?: Clock
}

interface TokenOptions {
  readonly own?: TlsIdentity
  readonly ms?: number
  readonly by?: typeof ROOT
  readonly role?: Role
  readonly via?: string
}

const mint = ({
  own = CLIENT_TLS,
  ms = ACCESS_TOKEN_TTL_MS,
  by = ROOT,
  role,
  via,
}: TokenOptions = {}) =>
  mintToken(
    {
      holder: CLIENT.peerId,
      certificate: own.digest,
      roles: [role ?? 'worker'],
      ...(via === undefined ? {} : { via }),
    },
    Date.now() + ms,
    by,
  )

function peer(t: TestContext, port: number, how: How = {}): HttpSource {
  const source = openHttpSource(
    { clock: how.clock ?? systemClock() },
    {
      url: `https://127.0.0.1:${port}`,
      kind: 'peer',
      access: {
        certificate: how.certificate ?? SERVER_TLS.digest,
        own: how.own ?? CLIENT_TLS,
        token: async ({ refused }) => (how.token ?? (() => mint()))(refused),
      },
    },
  )
  t.after(() => source[Symbol.asyncDispose]())
  return source
}

const fetchAll = async (from: HttpSource, ref: BlobRef, offsetBytes = 0) =>
  readAll(await from.fetch(ref, { offsetBytes, signal: never }))

interface Answer {
  readonly status: number
  readonly text: string
  readonly headers: IncomingMessage['headers']
}

/** Sends a GET over plain HTTP. */
const ask = (
  port: number,
  path: string,
  more: { localAddress?: string; headers?: Record<string, string> } = {},
): Promise<Answer> =>
  answerOf((listener) => get({ host: '127.0.0.1', port, path, agent: false, ...more }, listener))

function answerOf(
  request: (listener: (response: IncomingMessage) => void) => ClientRequest,
): Promise<Answer> {
  return new Promise((resolve, reject) => {
    request((response) => {
      let text = ''
      response.setEncoding('latin1').on('data', (piece: string) => (text += piece))
      response.once('end', () =>
        resolve({ status: response.statusCode ?? 0, text, headers: response.headers }),
      )
      response.once('error', reject)
    }).once('error', reject)
  })
}

const ref = refOf(BLOB)

test('public-server: a peer reads blobs, ranges and batches over TLS, also on resumed sessions', async (t) => {
  const { port, store, state } = await node(t)
  const small = await store.put(Buffer.from('small'))
  const source = peer(t, port)
  assert.deepEqual(await fetchAll(source, ref), BLOB)
  assert.deepEqual(await fetchAll(source, ref, 999_999), BLOB.subarray(999_999))
  assert.equal(await source.sizeOf(ref.digest, { signal: never }), ref.size)
  assert.equal(await fetchAll(source, refOf(Buffer.from('absent'))), undefined)
  const batch: string[] = []
  assert(source.fetchMany !== undefined)
  for await (const { bytes } of blobsIn(source.fetchMany([small], { signal: never })))
    batch.push(Buffer.from(bytes).toString())
  assert.deepEqual(batch, ['small'])
  // Concurrent reads open more connections, whose resumed sessions must still identify the client.
  await Promise.all(Array.from({ length: 6 }, () => fetchAll(source, ref)))
  assert(state.sessions.includes(true), 'no session was resumed')
})

test('public-server: the same port serves plain HTTP to loopback, and health checks under any host name', async (t) => {
  const { port } = await node(t)
  assert.deepEqual(Buffer.from((await ask(port, `/cas/${ref.digest}`)).text, 'latin1'), BLOB)
  for (const path of ['/healthz', '/readyz', '/metrics'])
    for (const host of ['127.0.0.1', 'build-3.lan'])
      assert.equal((await ask(port, path, { headers: { host } })).status, 200, `${host}${path}`)
  const elsewhere = { headers: { origin: 'http://evil.example' } }
  assert.equal((await ask(port, '/metrics', elsewhere)).status, 403)
  assert.equal((await ask(port, '/api/status')).status, 404)
  assert.equal((await ask(port, '/', { headers: { host: 'evil.example' } })).status, 403)
  assert.equal((await ask(port, '/', { headers: { origin: 'http://127.0.0.1' } })).status, 403)
})

test('public-server: remote plain HTTP is rejected with a hint, unless the port is configured as open @tools', async (t) => {
  const outer = Object.values(networkInterfaces())
    .flatMap((list) => list ?? [])
    .find(({ internal, family }) => !internal && family === 'IPv4')?.address
  if (outer === undefined) {
    t.skip('this machine has no address but loopback')
    return
  }
  const from = { localAddress: outer }
  const closed = await node(t)
  const refused = await ask(closed.port, `/cas/${ref.digest}`, from)
  assert.equal(refused.status, 421)
  assert.match(refused.text, /plain HTTP is served only to this machine;.*--http-open/)
  for (const path of ['/healthz', '/readyz', '/metrics'])
    assert.equal((await ask(closed.port, path, from)).status, 200, path)
  const open = await node(t, { isOpen: true })
  const given = await ask(open.port, `/cas/${ref.digest}`, {
    ...from,
    headers: { host: 'mirror.example' },
  })
  assert.equal(given.status, 200)
})

test('public-server: an invalid token is rejected with the reason', async (t) => {
  const { port } = await node(t)
  const cases: [string, How, RegExp][] = [
    ['none', { token: () => '' }, /must send a token/],
    ['nonsense', { token: () => 'abc' }, /token/],
    ['ended', { token: () => mint({ ms: -6 * 60_000 }) }, /the token expired at 20\d\d-/],
    ['of another coordinator', { token: () => mint({ by: CLIENT }) }, /the token is from 12D3KooW/],
    ['of another node', { own: OTHER_TLS }, /is for 12D3KooW\w+, who has another certificate/],
    [
      'changed',
      { token: () => mint().replace(/.(?=.$)/, (letter) => (letter === 'A' ? 'E' : 'A')) },
      /signed by/,
    ],
  ]
  for (const [name, how, reason] of cases)
    await assert.rejects(
      fetchAll(peer(t, port, how), ref),
      { name: 'SourceError', reason: 'failed', message: reason },
      name,
    )
  // A token that has just expired is accepted, to allow for clock skew.
  assert.deepEqual(
    await fetchAll(peer(t, port, { token: () => mint({ ms: -4 * 60_000 }) }), ref),
    BLOB,
  )
})

test('public-server: requests wait until a starting node knows the token issuer', async (t) => {
  const { port, state, gateClock } = await node(t)
  const { promise: first, resolve } = Promise.withResolvers<void>()
  Object.assign(state, { issuer: undefined, first })
  const waiting = fetchAll(peer(t, port), ref)
  await until(() => gateClock.pendingMs().length === 1)
  state.issuer = ROOT.peerId
  resolve()
  assert.deepEqual(await waiting, BLOB)

  Object.assign(state, { issuer: undefined, first: new Promise(() => undefined) })
  const refused = assert.rejects(fetchAll(peer(t, port), ref), {
    message: /does not know the token issuer yet/,
  })
  // A source tries once more, with another token.
  for (let asked = 0; asked < 2; asked++) {
    await until(() => gateClock.pendingMs().length === 1)
    gateClock.step(5_000)
  }
  await refused
})

/** Sends a GET with a client certificate and a token, as a peer does. */
function askTls(port: number, path: string, token: string): Promise<Answer> {
  const { key, certificate: cert } = CLIENT_TLS
  const headers = { authorization: `Bearer ${token}` }
  return answerOf((listener) =>
    getTls({ port, path, key, cert, headers, rejectUnauthorized: false, agent: false }, listener),
  )
}

test('public-server: access to blobs and action cache entries depends on the role', async (t) => {
  const { port } = await node(t)
  const paths = { readBlobs: `/cas/${ref.digest}`, readResults: `/ac/${ref.digest}` }
  for (const [operation, path] of Object.entries(paths))
    for (const role of ROLES) {
      const { status, text } = await askTls(port, path, mint({ role }))
      const allowed = operation === 'readBlobs' ? 200 : 404
      assert.equal(status, rolesFor(operation).includes(role) ? allowed : 403, `${role} ${path}`)
      if (status === 403)
        assert.equal(
          text,
          `${CLIENT.peerId} may not read action cache entries, which name outputs and logs: its roles are ${role}\n`,
        )
    }
})

test('public-server: a revoked node, and nodes whose tokens it relayed, are rejected and disconnected', async (t) => {
  const { port, state, gate } = await node(t)
  const relay = signerOf('relay').peerId
  const path = `/cas/${ref.digest}`
  const viaRelay = mint({ via: relay })
  assert.equal((await askTls(port, path, viaRelay)).status, 200)
  const source = peer(t, port, { token: () => viaRelay })
  // Request a range, which is streamed. A whole blob of this size might already have been sent.
  const bytes = await source.fetch(ref, { offsetBytes: 1, signal: never })
  assert(bytes !== undefined)
  state.revoked = relay
  gate.cut(relay)
  await assert.rejects(readAll(bytes), { name: 'SourceError' })
  const refused = await askTls(port, path, viaRelay)
  assert.deepEqual([refused.status, refused.text], [401, `${relay} was revoked\n`])
  assert.equal((await askTls(port, path, mint())).status, 200)
  state.revoked = CLIENT.peerId
  assert.equal((await askTls(port, path, mint())).status, 401)
})

test('http-source: a refused token is replaced once, also for a batch', async (t) => {
  const { port } = await node(t)
  const old = mint({ ms: -10 * 60_000 })
  const asked: (string | undefined)[] = []
  const token = (refused?: string): string => {
    asked.push(refused)
    return refused === undefined ? old : mint()
  }
  assert.deepEqual(await fetchAll(peer(t, port, { token }), ref), BLOB)
  assert.deepEqual(asked, [undefined, old])
  const batching = peer(t, port, { token })
  assert(batching.fetchMany !== undefined)
  for await (const { bytes } of blobsIn(
    batching.fetchMany([refOf(Buffer.from('x'))], { signal: never }),
  ))
    assert.fail(`there is no such blob: ${bytes.length}`)
  const failing = peer(t, port, {
    token(refused) {
      if (refused !== undefined) throw new Error('the root is away')
      return old
    },
  })
  await assert.rejects(fetchAll(failing, ref), {
    reason: 'failed',
    message: /^answered 401: the token expired at .*; no token for it: the root is away$/,
  })
})

test('http-source: a peer with the wrong certificate gets no request, and another source is used', async (t) => {
  const { port, state } = await node(t)
  const wrong = peer(t, port, { certificate: OTHER_TLS.digest })
  const message = `showed another certificate than its record says: expected sha256 ${OTHER_TLS.digest}, observed ${SERVER_TLS.digest}`
  await assert.rejects(fetchAll(wrong, ref), { reason: 'failed', message })
  assert.deepEqual(state.sessions, [], 'no request was sent')

  const good = peer(t, (await node(t)).port)
  const clock = systemClock()
  await using store = openMemoryBlobStore()
  const fetcher = openFetcher(
    { store, clock, log, random: systemRandom(), locate: async () => new Map() },
    { mirrors: [] },
  )
  const moved = await fetcher.fetchAll([ref], { hints: [wrong, good], signal: never })
  assert.equal(moved.peer, BLOB.length)
  await assert.rejects(
    fetcher.fetchAll([refOf(bytesOf(300_000, 9))], { hints: [wrong], signal: never }),
    (error) => error instanceof Error && error.message.includes(message),
  )
})

/** Starts a TLS server with the expected certificate and a custom connection handler. */
async function tlsServer(t: TestContext, onConnection: (socket: TLSSocket) => void) {
  const server = createTlsServer(
    { key: SERVER_TLS.key, cert: SERVER_TLS.certificate },
    onConnection,
  )
  const sockets = new Set<Socket>()
  server.on('connection', (socket: Socket) => sockets.add(socket))
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => {
    for (const socket of sockets) socket.destroy()
    server.close()
  })
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return address.port
}

test('http-source: a stall in the TLS handshake, the headers or the body times out', async (t) => {
  const silent = createServer()
  silent.removeAllListeners('connection')
  const sockets: Socket[] = []
  silent.on('connection', (socket: Socket) => void sockets.push(socket))
  silent.listen(0, '127.0.0.1')
  await once(silent, 'listening')
  t.after(() => {
    for (const socket of sockets) socket.destroy()
    silent.close()
  })
  const address = silent.address()
  assert(typeof address === 'object' && address !== null)
  const ports = {
    handshake: address.port,
    answer: await tlsServer(t, (socket) => void socket.on('error', () => undefined)),
    body: await tlsServer(t, (socket) => {
      socket.on('error', () => undefined)
      socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${ref.size}\r\n\r\nbegin`)
    }),
  }
  for (const [name, port] of Object.entries(ports)) {
    const clock = new StepClock()
    await assert.rejects(
      clock.run(fetchAll(peer(t, port, { clock }), ref), 500),
      { name: 'SourceError', reason: 'stalled' },
      name,
    )
    assert(clock.nowMs() <= 10_000, `${name}: ${clock.nowMs()} ms`)
  }
})

/** Opens a listener with a manual clock. */
async function door(t: TestContext, limits: Partial<ListenerLimits> = {}, tls = SERVER_TLS) {
  const clock = new ManualClock()
  const opened = await openListener(
    { clock, log, listener: (_, response) => void response.end('hello') },
    { ...LOOPBACK, tls, limits: { ...LISTENER_LIMITS, ...limits } },
  )
  t.after(() => opened[Symbol.asyncDispose]())
  return { clock, port: opened.port }
}

/** Connects, sends `bytes` and then stays silent. */
async function stall(port: number, bytes: string | Uint8Array) {
  const socket = connect(port, '127.0.0.1')
  socket.on('error', () => undefined)
  await once(socket, 'connect')
  const closed = once(socket, 'close')
  socket.resume()
  if (bytes.length > 0) await new Promise((resolve) => socket.write(bytes, resolve))
  return { socket, closed }
}

/** The head of a ClientHello, of which nothing follows. */
const HALF_HELLO = Buffer.from('160301020001', 'hex')

test('tls-or-plain: an invalid key fails the handshake without stopping the server', async (t) => {
  const { port } = await door(t, {}, { ...SERVER_TLS, key: 'no key' })
  // The listener waits for a whole record. This one has only the first byte of a ClientHello, so OpenSSL would wait for more.
  const { closed } = await stall(port, Buffer.from('160301000101', 'hex'))
  await closed
  assert.equal((await ask(port, '/')).text, 'hello')
})

test('tls-or-plain: a client that stalls before or during the handshake times out and blocks no other', async (t) => {
  const { clock, port } = await door(t)
  const stalled = [await stall(port, ''), await stall(port, HALF_HELLO)]
  // Once this later request is served, the stalled connections have been accepted and their timers run.
  assert.equal((await ask(port, '/')).text, 'hello')
  clock.step(LISTENER_LIMITS.openMs)
  await Promise.all(stalled.map(({ closed }) => closed))
  assert.equal((await ask(port, '/')).text, 'hello')
  assert.deepEqual(clock.pendingMs(), [], 'nothing is left of any connection')
})

test('tls-or-plain: the oldest half-open connections are closed at the limit', async (t) => {
  const { port } = await door(t, { halfOpenMax: 3 })
  const stalled: Awaited<ReturnType<typeof stall>>[] = []
  for (let at = 0; at < 5; at++) stalled.push(await stall(port, HALF_HELLO))
  assert.equal((await ask(port, '/')).text, 'hello')
  await Promise.all(stalled.slice(0, 3).map(({ closed }) => closed))
  assert.deepEqual(
    stalled.map(({ socket }) => socket.closed),
    [true, true, true, false, false],
  )
})

test('tls-or-plain: incomplete headers time out, also after an idle period', async (t) => {
  const { port } = await door(t, { headersMs: 100 })
  for (const _ of ['first', 'second']) {
    const { closed } = await stall(port, 'GET / HTTP/1.1\r\nhost: ')
    await closed
    assert.equal((await ask(port, '/')).text, 'hello')
  }
})

test('tls-or-plain: an unfinished request body times out once the response has been sent', async (t) => {
  const { clock, port } = await door(t)
  const { closed } = await stall(
    port,
    'POST / HTTP/1.1\r\nhost: here\r\ncontent-length: 9\r\n\r\nhalf',
  )
  while (!clock.pendingMs().includes(LISTENER_LIMITS.restMs)) await turnOver()
  clock.step(LISTENER_LIMITS.restMs)
  await closed
})

test('tls-or-plain: a connection is idle while it waits for the client, but not while the server works', async (t) => {
  const working: (() => void)[] = []
  const clock = new ManualClock()
  let abandoned: IncomingMessage | undefined
  const opened = await openListener(
    {
      clock,
      log,
      listener(request, response) {
        if (request.url === '/stalled-response') response.write('half')
        if (request.url === '/stalled-later') abandoned = request
        else if (request.url !== '/unread') request.resume()
        if (request.url?.startsWith('/stalled') !== true) working.push(() => response.end('done'))
      },
    },
    { ...LOOPBACK, tls: SERVER_TLS, limits: { ...LISTENER_LIMITS, idleMs: 100 } },
  )
  t.after(() => opened[Symbol.asyncDispose]())
  const put = (path: string, length: number): ReturnType<typeof stall> =>
    stall(
      opened.port,
      `PUT ${path} HTTP/1.1\r\nhost: here\r\ncontent-length: ${length}\r\n\r\nbody`,
    )
  const waiting = [await put('/unpacking', 4), await put('/unread', 9)]
  const later = await put('/stalled-later', 9)
  // Each of these takes one idle period, which so passes twice for the earlier connections.
  for (const [path, length] of [
    ['/stalled-request', 9],
    ['/stalled-response', 4],
  ] as const) {
    const { closed } = await put(path, length)
    await closed
  }
  assert.deepEqual(
    waiting.map(({ socket }) => socket.closed),
    [false, false],
  )
  const responses = waiting.map(({ socket }) => once(socket, 'data'))
  for (const finish of working) finish()
  for (const [bytes] of await Promise.all(responses)) assert.match(String(bytes), /done$/)
  // Once the server has read what there is, it is the client's turn again.
  assert.equal(later.socket.closed, false)
  assert.equal(String(abandoned?.read()), 'body')
  clock.step(100)
  await later.closed
})

test('tls-or-plain: connections beyond the limit are closed', async (t) => {
  const { port } = await door(t, { connectionsMax: 2 })
  const held = [await stall(port, 'GET'), await stall(port, 'GET')]
  const { closed } = await stall(port, '')
  await closed
  for (const { socket } of held) socket.destroy()
})

test('tls-or-plain: connections are limited per address, and closed ones no longer count', async (t) => {
  const { port } = await door(t, { perAddressMax: 2 })
  const held = [await stall(port, 'GET'), await stall(port, 'GET')]
  const { closed } = await stall(port, '')
  await closed
  // Connect from another loopback address.
  const other = connect({ port, host: '127.0.0.1', localAddress: '127.0.0.2' })
  other.write('GET / HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n')
  await once(other, 'data')
  other.destroy()
  for (const { socket } of held) socket.destroy()
  // Retry until the listener has noticed the closed connections.
  const again = async (): Promise<string> =>
    ask(port, '/').then(
      ({ text }) => text,
      () => again(),
    )
  assert.equal(await again(), 'hello')
})

test('tls-or-plain: idle connections are closed when the limit is reached', async (t) => {
  const { port } = await door(t, { connectionsMax: 2 })
  const idle: Awaited<ReturnType<typeof stall>>[] = []
  for (let at = 0; at < 2; at++) {
    const held = await stall(port, 'GET / HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n')
    await once(held.socket, 'data')
    idle.push(held)
  }
  // This connection is refused, but it frees capacity for the next one.
  await (
    await stall(port, '')
  ).closed
  await Promise.all(idle.map(({ closed }) => closed))
  assert.equal((await ask(port, '/')).text, 'hello')
})

test('tls-or-plain: a client that disconnects early leaves no timer behind', async (t) => {
  const { clock, port } = await door(t)
  for (const bytes of ['', HALF_HELLO, 'G']) {
    const { socket, closed } = await stall(port, bytes)
    socket.end()
    await closed
  }
  assert.equal((await ask(port, '/')).text, 'hello')
  assert.deepEqual(clock.pendingMs(), [])
})

const delegate = (terms: Partial<Delegation> = {}, by = CLIENT): string =>
  signDelegation(
    {
      audience: SERVER.peerId,
      user: 'ada',
      member: MEMBER.peerId,
      notAfterWallMs: Date.now(),
      ...terms,
    },
    by,
  )

let seq = 0
const portOf = (port: number, more = {}): NodePort =>
  new NodePort(systemClock(), {
    peerId: SERVER.peerId,
    seq: seq++,
    url: `https://127.0.0.1:${port}`,
    isStore: true,
    certificate: SERVER_TLS.digest,
    token: mint(),
    delegation: delegate(),
    ...more,
  })

test('public-server: a delegation gives blobs and a job stream, until its node or member is revoked', async (t) => {
  const { port, store, state, gate } = await node(t)
  const zeros = await store.put(new Uint8Array(100_000))
  for (const { peerId } of [CLIENT, MEMBER]) {
    delete state.revoked
    const client = portOf(port)
    assert.equal(await client.download(refOf(Buffer.from('absent')), {}), undefined)
    for (const one of [ref, zeros])
      assert.deepEqual(refOf((await client.download(one, {})) ?? assert.fail()), one)
    const stream = (await client.openJobStream()) ?? assert.fail()
    gate.cut((state.revoked = peerId))
    assert.equal(await stream.receive(), undefined)
    assert.equal(await portOf(port).download(ref, {}), undefined)
    assert.equal(await portOf(port).openJobStream(), undefined)
  }
})

test('public-server: an expired or foreign delegation is refused, even where blobs are open to all', async (t) => {
  const [closed, open] = [await node(t), await node(t, { isOpen: true })]
  const askWith = (
    path: string,
    { token = mint({ role: 'operator' }), delegation = delegate() },
  ) => {
    const headers = { authorization: `Bearer ${token}`, [DELEGATION_HEADER]: delegation }
    const target = { ...LOOPBACK, port: closed.port, agent: false, rejectUnauthorized: false }
    return answerOf((listener) => getTls({ ...target, path, headers }, listener))
  }
  for (const [wrong, text] of [
    [{ delegation: delegate({ notAfterWallMs: Date.now() - 600_000 }) }, /delegation expired/],
    [{ delegation: delegate({ audience: ROOT.peerId }) }, /for another node/],
    [{ delegation: delegate({}, MEMBER) }, /but the token is for/],
    [{ delegation: 'garbage' }, /the delegation/],
    [{ token: mint({ by: CLIENT }) }, /the token is from/],
    [{ token: mint({ ms: -600_000 }) }, /token expired/],
  ] as const) {
    assert.match((await askWith(`/cas/${ref.digest}`, wrong)).text, text)
    assert.equal(await portOf(open.port, wrong).openJobStream(), undefined)
  }
  assert.equal((await askWith(`/ac/${ref.digest}`, {})).status, 401)
})

test('public-server: a client refuses wrong bytes, and sends nothing to another certificate', async (t) => {
  const { port, store, state } = await node(t)
  assert.equal(await portOf(port, { certificate: OTHER_TLS.digest }).download(ref, {}), undefined)
  assert.deepEqual(state.sessions, [])
  const small = await store.put(Buffer.from('right'))
  t.mock.method(store, 'read', async () => Buffer.from('wrong'))
  assert.equal(await portOf(port).download(small, {}), undefined)
})
