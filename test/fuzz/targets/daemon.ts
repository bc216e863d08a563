/**
 * Fuzzes a whole daemon through its public port, its API and an admitted child. Any logged error without a mesh code is
 * a finding.
 */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { join } from 'node:path'
import { connect as connectTls } from 'node:tls'
import { pino, type Logger } from 'pino'
import { Client } from 'undici'
import { systemClock } from '../../../src/base/clock.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { loadConfig } from '../../node/load-config.ts'
import { bearerTokenPath } from '../../../src/node/api/web/web-authenticator.ts'
import { startDaemon } from '../../../src/node/daemon.ts'
import type { Daemon } from '../../../src/node/program/node-system.ts'
import { encodeBatchRequest } from '../../../src/wire/blobs/cas-messages.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { WORK_FRAME_BYTES_MAX, type FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { WORK_PROTOCOL, WorkMessage } from '../../../src/wire/work/work-messages.ts'
import { hello, host } from '../../node/hosts.ts'
import { derivation, requestWire } from '../../scheduler/samples.ts'
import type { Dice } from '../../sim/dice.ts'
import { temporaryDirectory, turnOver } from '../../store/support.ts'
import { hostileBytes } from '../hostile.ts'
import { mutated } from '../mutate.ts'
import { callsWith, proof, SYNC } from '../samples.ts'
import { cbor, TEXT, type Machine, type Started } from '../target.ts'

/** Event loop turns after which a silent connection is closed. */
const QUIET_TURNS = 300

export class Node implements AsyncDisposable {
  readonly daemon: Daemon
  /** The data directory. */
  readonly directory: string
  readonly #stack: AsyncDisposableStack
  readonly #errors: Error[]

  private constructor(
    daemon: Daemon,
    directory: string,
    stack: AsyncDisposableStack,
    errors: Error[],
  ) {
    this.daemon = daemon
    this.directory = directory
    this.#stack = stack
    this.#errors = errors
  }

  /** Starts a node without a worker or peers. */
  static async start(): Promise<Node> {
    const stack = new AsyncDisposableStack()
    const { path } = stack.use(temporaryDirectory())
    const flags = {
      data: join(path, 'data'),
      name: 'node',
      role: 'root,store',
      http: '127.0.0.1:0',
    }
    const argv = Object.entries({ ...flags, listen: '/ip4/127.0.0.1/tcp/0' }).flatMap(
      ([flag, value]) => [`--${flag}`, value],
    )
    const io = { cwd: path, hostname: 'node', home: path, isRoot: false, isTty: false }
    const config = loadConfig(argv, {}, { ...io, readFile: () => undefined })
    const errors: Error[] = []
    const deps = { clock: systemClock(), random: systemRandom(), log: logInto(errors) }
    const daemon = await startDaemon(deps, config)
    stack.defer(() => daemon.stop())
    await store(daemon.ready.socket)
    return new Node(daemon, config.data, stack, errors)
  }

  /** Throws the first unexpected error that was logged since the last call. */
  check(): void {
    const [first] = this.#errors.splice(0)
    if (first !== undefined) throw first
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync()
  }
}

function logInto(errors: Error[]): Logger {
  return pino({
    level: 'error',
    hooks: {
      logMethod([first]) {
        const error: unknown =
          typeof first === 'object' && first !== null && 'err' in first ? first.err : first
        // Failing to respond on a closed channel is expected.
        const isLeft = error instanceof Error && /^the channel to \S+ is closed/.test(error.message)
        if (!(error instanceof MeshError) && !isLeft)
          errors.push(error instanceof Error ? error : new Error(String(error)))
      },
    },
  })
}

/** Uploads the blob that the sample requests refer to. */
async function store(socketPath: string): Promise<void> {
  const client = new Client('http://node', { socketPath })
  const headers = { 'content-type': 'application/octet-stream' }
  const { statusCode, body } = await client.request({
    method: 'PUT',
    path: `/cas/${HEX}`,
    headers,
    body: BLOB,
  })
  assert.equal(statusCode, 200, await body.text())
  await client.close()
}

/** Sends the bytes in pieces, and returns the response once the peer closes or goes silent. */
async function talk(dice: Dice, socket: Socket, bytes: Uint8Array): Promise<string> {
  let text = ''
  let quiet = 0
  socket.on('data', (piece) => {
    text += piece.toString('latin1')
    quiet = 0
  })
  socket.on('error', () => undefined)
  const cut = dice.chance(0.3) ? dice.between(0, bytes.byteLength) : bytes.byteLength
  socket.write(bytes.subarray(0, cut))
  if (dice.chance(0.3)) await turnOver()
  socket.end(bytes.subarray(cut))
  for (; !socket.closed && quiet < QUIET_TURNS; quiet++) await turnOver()
  socket.destroy()
  return text
}

const SUBMITTED = requestWire('r', [derivation('a', { sources: ['s'] })])
/** A blob that the node has. */
const BLOB = 'bytes of a blob '.repeat(50)
const HEX = sha256(BLOB)

/** Formats an HTTP/1.1 request. Content-Length is added when it is sent. */
const http = (line: string, headers: readonly string[] = [], body = ''): Uint8Array =>
  Buffer.from(
    [`${line} HTTP/1.1`, 'Host: 127.0.0.1', 'Connection: close', ...headers, '', body].join('\r\n'),
    'latin1',
  )

const withHeader = (request: Uint8Array, header: string): Uint8Array =>
  Buffer.from(
    Buffer.from(request).toString('latin1').replace('\r\n', `\r\n${header}\r\n`),
    'latin1',
  )

function withLength(bytes: Uint8Array): Uint8Array {
  const text = Buffer.from(bytes).toString('latin1')
  const end = text.indexOf('\r\n\r\n')
  if (end === -1 || /content-length|transfer-encoding/i.test(text.slice(0, end))) return bytes
  const length = `\r\nContent-Length: ${text.length - end - 4}`
  return Buffer.from(text.slice(0, end) + length + text.slice(end), 'latin1')
}

const PUT = http(`PUT /cas/${HEX}`, ['Content-Type: application/octet-stream'], BLOB)

const PUBLIC = [
  http('GET /metrics'),
  http('GET /readyz'),
  http(`GET /cas/${HEX}`, ['Range: bytes=0-10', 'If-Range: "x"', 'If-None-Match: W/"x", *']),
  http(`HEAD /cas/sha256/aa/${HEX}`, ['Authorization: Bearer abc']),
  http(`GET /ac/${HEX}`, ['Origin: http://example.org']),
  http(`GET /cas/${HEX}`, ['Range: bytes=-5']),
  http(`GET /cas/${HEX}.chunks`, [`If-Range: "${HEX}"`]),
  http('POST /cas/batch', ['Transfer-Encoding: chunked'], '3\r\nabc\r\n0\r\n\r\n'),
  http('POST /cas/batch', [], Buffer.from(encodeBatchRequest([HEX])).toString('latin1')),
  http('GET /', ['Cookie: mesh=abc']),
  http('GET /login'),
  http('POST /login', [], 'abc'),
  http('POST /login/start', [], '{"provider":"a","origin":"https://mesh.example"}'),
  http('POST /login/finish', [], '{"token":"meshpass1_abc"}'),
  http('POST /logout', ['Cookie: mesh=abc', 'Origin: https://127.0.0.1']),
  http('POST /greeting', [], 'abc'),
  // The beginning of a ClientHello.
  Buffer.from('16030100c8010000c40303', 'hex'),
]

async function startPublic(): Promise<Started> {
  const node = await Node.start()
  const port = Number(new URL(node.daemon.ready.http).port)
  const pass = `Authorization: Bearer ${readFileSync(bearerTokenPath(node.directory), 'latin1').trim()}`
  const samples = [...PUBLIC, ...API.map((request) => withHeader(request, pass))]
  return {
    async play(dice) {
      // Vary the source address, because rate limits are per address.
      const to = { port, host: '127.0.0.1', localAddress: `127.0.0.${dice.between(1, 250)}` }
      const socket = dice.chance(0.2)
        ? connectTls({ ...to, rejectUnauthorized: false })
        : connect(to)
      const answer = await talk(dice, socket, withLength(mutated(dice, samples, TEXT)))
      assert(!answer.includes('MESH0001'), answer)
      node.check()
      if (!dice.chance(0.01)) return
      const healthy = await fetch(`${node.daemon.ready.http}/healthz`)
      assert.equal(await healthy.text(), 'ok\n')
    },
    [Symbol.asyncDispose]: () => node[Symbol.asyncDispose](),
  }
}

const JSON_TYPE = ['Content-Type: application/json']
const json = (line: string, value: unknown): Uint8Array =>
  http(line, JSON_TYPE, JSON.stringify(value))

const entry = { kind: 'file', digest: HEX, size: 3, executable: false }
/** Sample API requests. `POST /api/mirrors/test` is omitted, because it contacts arbitrary URLs. */
const API = [
  ...['status', 'nodes', 'drains', 'slots', 'top', 'audits', 'images', 'pins', 'storage'].map(
    (name) => http(`GET /api/${name}`),
  ),
  ...['whoami', 'tokens', 'members', 'secrets', 'deeds?user=a&sinceWallMs=1&limit=3'].map((name) =>
    http(`GET /api/${name}`),
  ),
  http('GET /api/jobs?request=r&state=waiting,done&user=u&node=n&name=*&limit=3'),
  http('GET /api/requests?state=waiting&limit=3'),
  ...['', '/outlook', '/results', '/graph', '/events'].map((what) =>
    http(`GET /api/requests/r${what}`),
  ),
  ...['', '/why?node=n', '/diff', '/shell-target?attempt=1', '/log-target?attempt=1'].map((what) =>
    http(`GET /api/jobs/a${what}`),
  ),
  http('GET /api/jobs/a/log?offset=0&attempt=1&stream=stdout&since=1&grep=x&ignoreCase=1&tail=3'),
  http('GET /api/jobs/a/shell?pid=1&argv=%5B%22sh%22%5D&attempt=1'),
  json('PUT /api/requests/r-aaaaaaaa', { graph: SUBMITTED.graph, priority: 50, noWait: false }),
  json('POST /api/dry-run', { graph: SUBMITTED.graph }),
  json('POST /api/uploaded-inputs', {
    request: 'r-aaaaaaaa',
    tree: { digest: '0'.repeat(64), size: 1 },
    jobs: { count: 2, sample: SUBMITTED.graph },
  }),
  json('POST /api/nodes/drain', { selector: 'ci-*', reason: 'x', deadlineMs: 1000 }),
  json('POST /api/nodes/undrain', { selector: 'ci-*' }),
  json('POST /api/nodes/slots', { selector: 'role=worker', cpus: 2, forMs: 1000, reason: 'x' }),
  json('POST /api/jobs/a/slots', { cpus: 2 }),
  json('POST /api/jobs/a/boost', { priority: 60 }),
  json('POST /api/requests/r/hold', { reason: 'x' }),
  json('POST /api/requests/r/retry', { rebind: true }),
  json('POST /api/requests/r/cancel', {}),
  json('POST /api/images/cc', {
    digest: HEX,
    size: 3,
    system: 'x86_64-linux',
    label: 'debian-12',
    sizeBytes: 3,
    fileCount: 1,
    from: SUBMITTED.entry,
  }),
  json(`POST /api/tokens?key=${'CQ'.padEnd(43, 'A')}`, {
    roles: ['worker'],
    tags: ['lab'],
    ttlMs: 60_000,
    uses: 2,
  }),
  json('POST /api/tokens/t-aaaaaaaa/revoke', {}),
  json('POST /api/members/a/revoke', { reason: 'x', sinceWallMs: 1, rebuild: true }),
  json('POST /api/secrets/S', { tag: 'lab', users: ['*'], value: 'YWJj' }),
  json('POST /api/secrets/S/remove', {}),
  json('POST /api/releases', { attempt: 'a-23456789abcdefgh', key: 'YWJj' }),
  json('POST /api/doubts', { sinceWallMs: 1, untilWallMs: 2 }),
  json('POST /api/sessions', { pass: 'meshpass1_abc' }),
  json('POST /api/passes', { ttlMs: 60_000 }),
  json('POST /api/gc', { dryRun: true, freeBytes: 1 }),
  json('POST /api/pins', { digest: HEX, kind: 'file', label: 'x' }),
  json('POST /api/pins/remove', { digest: HEX }),
  json('POST /api/blobs/missing', [{ digest: HEX, size: 3 }]),
  json('POST /api/blobs/announce', [{ digest: HEX, size: 3 }]),
  json('POST /api/blobs/fetch', [entry]),
  json('POST /api/local-builds', { cpus: 1, pid: 1 }),
  PUT,
  http(`GET /cas/${HEX}?fetch=1&size=3&tree=1`),
  http(
    'POST /api/blobs',
    ['Content-Type: application/x-mesh-blobs'],
    `${'\0'.repeat(39)}\u0003abc`,
  ),
]

async function startApi(): Promise<Started> {
  const node = await Node.start()
  const { socket: path } = node.daemon.ready
  return {
    async play(dice) {
      const request = withLength(dice.chance(0.1) ? dice.pick(API) : mutated(dice, API, TEXT))
      const answer = await talk(dice, connect({ path }), request)
      assert(!answer.includes('MESH0001'), `${answer}\n${Buffer.from(request).toString('latin1')}`)
      node.check()
    },
    [Symbol.asyncDispose]: () => node[Symbol.asyncDispose](),
  }
}

/** Returns the sample API requests as calls that a child forwards. */
const asked = (): WorkMessage[] =>
  API.flatMap((request, id) => {
    const [, verb, path = '', body = ''] =
      /^(GET|POST) (\S+) [^]*?\r\n\r\n([^]*)$/.exec(Buffer.from(request).toString('latin1')) ?? []
    if (verb !== 'GET' && verb !== 'POST') return []
    return { type: 'call', id, call: { method: 'api', verb, path, body, proof, hops: 0 } }
  })

/** Returns the first response that reports an internal error (MESH0001), if any. */
async function badAnswer(channel: FrameChannel): Promise<string | undefined> {
  let bad: string | undefined
  for (let frame = await channel.receive(); frame !== undefined; frame = await channel.receive()) {
    const text = Buffer.from(frame).toString('latin1')
    if (text.includes('MESH0001')) bad ??= text
  }
  return bad
}

async function startChild(): Promise<Started> {
  const node = await Node.start()
  const own = await host(7, { listen: [] })
  // The samples contain no address or URL, so that the node connects to no other host.
  const { record } = hello(own.peerId, 'child')
  const calls = callsWith(record, { ...SUBMITTED, proof }).map((call, id): WorkMessage => ({
    type: 'call',
    id,
    call,
  }))
  const samples = [SYNC, ...calls, ...asked()].map((message) => encodeObject(WorkMessage, message))
  const decode = (bytes: Uint8Array): unknown => decodeObject(WorkMessage, bytes, 'message')
  return {
    async play(dice) {
      const channel = await own.open({ addresses: node.daemon.ready.listen }, WORK_PROTOCOL, {
        frameBytesMax: WORK_FRAME_BYTES_MAX,
        signal: new AbortController().signal,
      })
      const words = { ...hello(own.peerId, 'child'), features: dice.chance(0.5) ? ['tree'] : [] }
      const say = (frame: Uint8Array): void => void channel.send(frame).catch(() => undefined)
      say(encodeObject(WorkMessage, words))
      const reading = badAnswer(channel)
      for (let left = dice.between(1, 20); left > 0; left--) {
        say(hostileBytes(dice, samples, cbor(), decode))
        if (dice.chance(0.3)) await turnOver()
      }
      for (let turns = dice.between(20, 200); turns > 0; turns--) await turnOver()
      channel.close()
      assert.equal(await reading, undefined)
      node.check()
    },
    async [Symbol.asyncDispose]() {
      await own[Symbol.asyncDispose]()
      await node[Symbol.asyncDispose]()
    },
  }
}

export const DAEMON: readonly Machine[] = [
  { name: 'public-port', start: startPublic, testIterations: 100 },
  { name: 'api', start: startApi, isStore: true },
  { name: 'child', start: startChild, isStore: true, testIterations: 10 },
]
