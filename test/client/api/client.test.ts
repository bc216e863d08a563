/** Transfers between the client and its daemon: they time out only when idle, and resume after a disconnect. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { Agent, createServer, type IncomingMessage, type RequestListener } from 'node:http'
import { connect } from 'node:net'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import type { MeshError } from '../../../src/base/errors.ts'
import { Client } from '../../../src/client/api/client.ts'
import { SOCKETS_MAX, UnixSocketTransport } from '../../../src/client/remote/transport.ts'
import { submitGraph } from '../../../src/client/submit/submission.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { uploadBlob } from '../../../src/client/upload/upload-blob.ts'
import { BatchUploadResponse } from '../../../src/wire/api/api.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { contextOf } from '../../node/nodes-here.ts'
import { StepClock, temporaryDirectory, turnOver } from '../../store/support.ts'

async function clientOf(
  t: TestContext,
  listener: (...asked: Parameters<RequestListener>) => unknown,
): Promise<{ readonly client: Client; readonly clock: StepClock }> {
  const place = temporaryDirectory()
  const socketPath = join(place.path, 'socket')
  const server = createServer((...asked) => void listener(...asked)).listen(socketPath)
  server.keepAliveTimeout = 0
  await once(server, 'listening')
  const agent = new Agent({ keepAlive: true, maxSockets: SOCKETS_MAX })
  const clock = new StepClock()
  const route = {
    isHere: true,
    aim: async () => ({ agent, socketPath, headers: {} }),
    pass: () => undefined,
    lookAgain: async () => {},
    [Symbol.dispose]: () => agent.destroy(),
  }
  const client = new Client({ ...contextOf(), clock }, route, { patienceMs: 0 })
  t.after(() => {
    client[Symbol.dispose]()
    server.closeAllConnections()
    server.close()
    place[Symbol.dispose]()
  })
  return { client, clock }
}

test('client: the connection that located the daemon is reused for the first request unless it has closed', async (t) => {
  using place = temporaryDirectory()
  const path = join(place.path, 'socket')
  let connections = 0
  const server = createServer((_, response) => void response.end('{"stored":1}')).listen(path)
  server.on('connection', () => (connections += 1))
  t.after(() => void server.close())
  await once(server, 'listening')
  for (const [hasEnded, expected] of [
    [false, 1],
    [true, 2],
  ] as const) {
    connections = 0
    const connection = connect(path)
    await once(server, 'connection')
    const route = await UnixSocketTransport.open(new StepClock(), async () => ({
      path,
      connection,
    }))
    using client = new Client(contextOf(), route, { patienceMs: 0 })
    if (hasEnded) {
      server.closeAllConnections()
      await once(connection, 'close')
    }
    assert.deepEqual(await client.json(BatchUploadResponse, '/api/blobs'), { stored: 1 })
    assert.equal(connections, expected)
  }
})

test('client: an upload does not time out while it makes progress', async (t) => {
  const body = new Uint8Array(3_000_000)
  let bytes = 0
  const { client, clock } = await clientOf(t, async (request, response) => {
    for await (const piece of request) {
      bytes += Buffer.from(piece).byteLength
      // Stop the clock near the end: the last bytes sit in socket buffers, so the client sees no progress.
      if (bytes < body.byteLength - 1_000_000) clock.step(30_000)
      for (let turn = 0; turn < 10; turn++) await turnOver()
    }
    response.end('{"stored":1}')
  })
  await client.json(BatchUploadResponse, '/api/blobs', { method: 'POST', body })
  assert.equal(bytes, body.byteLength)
  assert(clock.nowMs() > 10 * 60_000)
})

test('client: a request times out after two minutes of silence', async (t) => {
  const { client, clock } = await clientOf(t, () => clock.step(119_000))
  const asked = client.json(BatchUploadResponse, '/api/status')
  await assert.rejects(clock.run(asked, 1_000), {
    code: 'MESH0101',
    message: 'the daemon was silent for 120 s at /api/status',
  })
})

const BYTES = randomBytes(12_000_000)
const REF = { digest: sha256(BYTES), size: BYTES.byteLength }
async function* open(): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < BYTES.byteLength; at += 1_000_000) yield BYTES.subarray(at, at + 1_000_000)
}
const bytesOf = async (request: IncomingMessage): Promise<Buffer> => {
  const pieces: Buffer[] = []
  for await (const piece of request) pieces.push(Buffer.from(piece))
  return Buffer.concat(pieces)
}

test('client: an interrupted upload resumes where it stopped', async (t) => {
  const arrived: Buffer[] = []
  const ranges: (string | undefined)[] = []
  let isBroken = false
  const { client, clock } = await clientOf(t, async (request, response) => {
    const range = request.headers['content-range']
    ranges.push(range)
    if (range?.includes('*') === true) {
      response.end(JSON.stringify({ stored: 0, received: Buffer.concat(arrived).byteLength }))
      return
    }
    if (!isBroken) {
      isBroken = true
      for await (const piece of request) {
        arrived.push(Buffer.from(piece))
        if (Buffer.concat(arrived).byteLength > 1_000_000) break
      }
      request.destroy()
      return
    }
    arrived.push(await bytesOf(request))
    response.end('{"stored":1}')
  })
  await clock.run(uploadBlob(client, REF, open))
  assert.equal(sha256(Buffer.concat(arrived)), REF.digest)
  assert.equal(ranges.length, 4)
  assert.match(ranges[3] ?? '', /^bytes 1\d{6}-11999999\/12000000$/)
})

for (const [title, status, answer, outcome] of [
  ['has the blob', 200, { stored: 1 }, undefined],
  [
    'refuses it',
    507,
    { title: '', status: 507, code: 'MESH0503', detail: '', hints: [] },
    'MESH0503',
  ],
] as const)
  test(`client: an upload frees its connection and its file if the daemon ${title} and answers early`, async (t) => {
    const { client } = await clientOf(t, ({ headers }, response) =>
      headers['content-range']?.includes('*') === true
        ? response.end('{"stored":0,"received":0}')
        : response.writeHead(status).end(JSON.stringify(answer)),
    )
    const closings: Promise<void>[] = []
    async function* openFile(): AsyncGenerator<Uint8Array> {
      const { promise, resolve } = Promise.withResolvers<void>()
      closings.push(promise)
      using _ = { [Symbol.dispose]: resolve }
      yield* open()
    }
    for (let count = 0; count <= SOCKETS_MAX; count++)
      assert.equal(
        await uploadBlob(client, REF, openFile).catch(({ code }: MeshError) => code),
        outcome,
      )
    assert.equal((await Promise.all(closings)).length, SOCKETS_MAX + 1)
  })

test('client: complete uploads share one connection', async (t) => {
  const sockets = new Set<unknown>()
  const { client } = await clientOf(t, async (request, response) => {
    sockets.add(request.socket)
    await bytesOf(request)
    response.end('{"stored":1,"received":0}')
  })
  for (let count = 0; count < 2; count++) await uploadBlob(client, REF, open)
  assert.equal(sockets.size, 1)
})

test('client: a slow submission prints a notice and eventually times out', async (t) => {
  const asked = Promise.withResolvers<string>()
  const { client, clock } = await clientOf(t, ({ url }) => asked.resolve(url ?? ''))
  const said: string[] = []
  const submitted = submitGraph(
    { client, context: { ...contextOf(), clock }, upload: new Upload() },
    {
      graph: { v: 1, name: 'a', derivations: [], wanted: [] },
      priority: 50,
      keepGoing: false,
      noWait: false,
      takesCopy: false,
    },
    (text) => said.push(text),
  )
  assert.match(await asked.promise, /^\/api\/requests\/r-/)
  assert.deepEqual(said, [])
  clock.step(3_000)
  assert.deepEqual(said, ['the request is not accepted yet; see mesh status'])
  clock.step(120_000)
  await assert.rejects(submitted, { code: 'MESH0101' })
})
