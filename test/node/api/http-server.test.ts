/** Requests that the API server handles without calling its backend. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { connect } from 'node:net'
import { join } from 'node:path'
import { test } from 'node:test'
import { pino } from 'pino'
import { Agent, request } from 'undici'
import { systemClock } from '../../../src/base/clock.ts'
import type { ApiBackend } from '../../../src/node/api/http-server.ts'
import { lazyApi } from '../../../src/node/api/lazy-api.ts'
import { listenOnSocket } from '../../../src/node/api/unix-socket.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { BATCH_CONTENT_TYPE, Problem } from '../../../src/wire/api/api.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { log, temporaryDirectory } from '../../store/support.ts'

const unasked = (): never => assert.fail('nobody is to be asked')

/** Starts an API server with a stub backend, and a client of its socket. */
async function openNode(parts: Partial<ApiBackend> = {}) {
  await using stack = new AsyncDisposableStack()
  const directory = stack.use(temporaryDirectory())
  const clock = systemClock()
  const store = stack.use(
    await openFsBlobStore({ clock, log }, { directory: join(directory.path, 'store') }),
  )
  const door: ApiBackend = {
    store,
    log,
    async admit() {},
    askerOf: () => ({}),
    invite: unasked,
    pass: unasked,
    hits: unasked,
    direct: unasked,
    takeOffers: unasked,
    workerAccess: unasked,
    blobAccess: unasked,
    answer: unasked,
    status: unasked,
    submit: unasked,
    accept: unasked,
    events: unasked,
    live: unasked,
    shell: unasked,
    readLog: unasked,
    obtain: unasked,
    peekCache: async () => [],
    obtainAll: unasked,
    follow: unasked,
    announceBlobs: unasked,
    storage: { clock, store, node: 'n', directory: directory.path, obtain: unasked },
    takers: unasked,
    nix: unasked,
    announce: unasked,
    backup: unasked,
    mirrors: unasked,
    testMirrors: unasked,
    cas: unasked,
    ...parts,
  }
  const api = stack.use(lazyApi(door))
  const path = join(directory.path, 'socket')
  stack.use(await listenOnSocket(api.own, { path }))
  const dispatcher = new Agent({ connect: { socketPath: path } })
  stack.defer(() => dispatcher.close())
  const opened = stack.move()
  return { dispatcher, path, [Symbol.asyncDispose]: () => opened.disposeAsync() }
}

test('http-server: a client that leaves during an upload causes no error in the log', async () => {
  const errors: string[] = []
  const [admitted, closed] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  await using node = await openNode({
    log: pino({ level: 'error' }, { write: (line) => void errors.push(line) }),
    async admit({ request: incoming }) {
      incoming.once('close', closed.resolve)
      admitted.resolve()
    },
  })
  const socket = connect(node.path)
  const headers = `host: mesh\r\ncontent-type: ${BATCH_CONTENT_TYPE}\r\ncontent-length: 99`
  socket.write(`POST /api/blobs HTTP/1.1\r\n${headers}\r\n\r\nx`)
  await admitted.promise
  socket.destroy()
  await closed.promise
  await (await request('http://mesh/api/pins', { dispatcher: node.dispatcher })).body.dump()
  assert.deepEqual(errors, [])
})

test('http-server: a JSON route rejects other content types', async () => {
  await using node = await openNode()
  const { dispatcher } = node
  for (const type of ['application/octet-stream', BATCH_CONTENT_TYPE]) {
    const answer = await request('http://mesh/api/jobs/a/boost', {
      dispatcher,
      method: 'POST',
      headers: { 'content-type': type },
      body: 'x',
    })
    assert.equal(answer.statusCode, 400)
    assert.equal(Problem.parse(await answer.body.json()).code, 'MESH0210')
  }
})

test('http-server: a client that disconnects during a blob fetch logs no error', async () => {
  const lines: string[] = []
  const asked = Promise.withResolvers<void>()
  const left = Promise.withResolvers<void>()
  await using node = await openNode({
    log: pino({ level: 'info' }, { write: (line) => void lines.push(line) }),
    async obtain(_digest, _options, signal) {
      asked.resolve()
      await once(signal, 'abort')
      // Resolve in the next turn, after the request has been handled.
      setImmediate(left.resolve)
      signal.throwIfAborted()
    },
  })
  const leaving = new AbortController()
  const answer = request(`http://mesh/cas/${sha256('')}?fetch=1`, {
    dispatcher: node.dispatcher,
    signal: leaving.signal,
  })
  await asked.promise
  leaving.abort()
  await assert.rejects(answer)
  await left.promise
  assert.deepEqual(lines, [])
})

test("http-server: a handler's signal is aborted if the client left during authorization", async () => {
  const admitting = Promise.withResolvers<void>()
  const hasLeft = Promise.withResolvers<boolean>()
  await using node = await openNode({
    async admit({ request: { socket } }) {
      admitting.resolve()
      await once(socket, 'close')
    },
    obtain: async (_digest, _options, signal) => hasLeft.resolve(signal.aborted),
    cas: async () => true,
  })
  const leaving = new AbortController()
  const answer = request(`http://mesh/cas/${sha256('')}?fetch=1`, {
    dispatcher: node.dispatcher,
    signal: leaving.signal,
  })
  await admitting.promise
  leaving.abort()
  await assert.rejects(answer)
  assert.equal(await hasLeft.promise, true)
})
