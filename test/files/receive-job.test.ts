/** The end of a file from a server, received in a thread and without: what servers answer, and what a disk does. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import type { RequestListener } from 'node:http'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { systemClock } from '../../src/base/clock.ts'
import {
  inlineFileWorkers,
  openFileWorkers,
  runJob,
  type FileWorkers,
} from '../../src/files/threads/file-workers.ts'
import type { Received, ReceiveInput } from '../../src/files/threads/receive-job.ts'
import { sha256 } from '../../src/wire/digest.ts'
import { bytesOf } from '../contract/blob-store.ts'
import { serve } from '../store/support.ts'

const WHOLE = bytesOf(3_000_000)
const HALF = 1_500_000

interface World {
  readonly context: TestContext
  readonly workers: FileWorkers
  readonly path: string
  /** The job for a file that has its first bytes already. */
  readonly inputFor: (
    listener: RequestListener,
    startBytes?: number,
    endBytes?: number,
  ) => Promise<ReceiveInput>
}

function withWorkers(what: string, run: (world: World) => Promise<void>): void {
  for (const kind of ['threads', 'inline'] as const)
    test(`receive-job: ${kind}: ${what}`, async (context) => {
      const directory = mkdtempSync(join(tmpdir(), 'mesh-'))
      const path = join(directory, 'file')
      await using workers =
        kind === 'inline'
          ? inlineFileWorkers()
          : openFileWorkers({ clock: systemClock(), log: { warn: () => undefined } })
      try {
        await run({
          context,
          workers,
          path,
          async inputFor(listener, startBytes = 0, endBytes = WHOLE.byteLength) {
            writeFileSync(path, WHOLE.subarray(0, startBytes))
            const url = new URL(await serve(context, listener))
            const headers = { 'x-asked-by': 'test' }
            return {
              path,
              startBytes,
              endBytes,
              place: { host: url.hostname, port: Number(url.port), path: '/blob', headers },
              position: new BigInt64Array(new SharedArrayBuffer(8)),
            }
          },
        })
      } finally {
        rmSync(directory, { recursive: true, force: true })
      }
    })
}

/** What a node answers. */
const honest: RequestListener = (request, response) => {
  assert.deepEqual([request.url, request.headers['x-asked-by']], ['/blob', 'test'])
  const start = Number(/^bytes=(\d+)-$/.exec(request.headers.range ?? '')?.[1] ?? 0)
  response.writeHead(start > 0 ? 206 : 200, {
    'content-length': WHOLE.byteLength - start,
    ...(start > 0
      ? { 'content-range': `bytes ${start}-${WHOLE.byteLength - 1}/${WHOLE.byteLength}` }
      : {}),
  })
  response.end(WHOLE.subarray(start))
}

withWorkers(
  'the file is whole, and hashed from its beginning',
  async ({ workers, path, inputFor }) => {
    for (const startBytes of [0, 1, HALF, WHOLE.byteLength - 1]) {
      const input = await inputFor(honest, startBytes)
      assert.deepEqual(await runJob(workers, 'receive-rest', input), { digest: sha256(WHOLE) })
      assert.deepEqual(readFileSync(path), WHOLE)
      assert.equal(Atomics.load(input.position, 0), BigInt(WHOLE.byteLength))
    }
  },
)

withWorkers('a file of 0 bytes', async ({ workers, inputFor }) => {
  const input = await inputFor(
    (_, response) => response.writeHead(200, { 'content-length': 0 }).end(),
    0,
    0,
  )
  const none = new Uint8Array()
  assert.deepEqual(await runJob(workers, 'receive-rest', input), { digest: sha256(none) })
})

const strange: readonly [what: string, fault: RegExp, listener: RequestListener][] = [
  ['nothing to give', /^answered 404$/, (_, response) => response.writeHead(404).end('not here')],
  [
    'all instead of the rest',
    /^answered 200$/,
    (_, response) => response.writeHead(200, { 'content-length': WHOLE.byteLength }).end(WHOLE),
  ],
  [
    'another range',
    /^answered bytes 7-8\/9 when asked from 1500000$/,
    (_, response) =>
      response
        .writeHead(206, { 'content-length': HALF, 'content-range': 'bytes 7-8/9' })
        .end(WHOLE.subarray(HALF)),
  ],
  [
    'a chunked answer',
    /^sent the encoding chunked$/,
    (_, response) => response.writeHead(206).end(WHOLE.subarray(HALF)),
  ],
  [
    'a compressed answer',
    /^sent the encoding gzip$/,
    (_, response) =>
      response.writeHead(206, { 'content-length': HALF, 'content-encoding': 'gzip' }).end(),
  ],
  [
    'another size',
    /^announced 3 bytes of 1500000$/,
    (_, response) => response.writeHead(206, { 'content-length': 3 }).end('abc'),
  ],
  [
    'headers without end',
    /^sent more than 16384 bytes of headers$/,
    ({ socket }) => socket.write(`HTTP/1.1 206 OK\r\nx: ${'x'.repeat(20_000)}`),
  ],
  [
    'another protocol',
    /^answered "220 mail/,
    ({ socket }) => socket.end('220 mail.example\r\n\r\n'),
  ],
  ['a closed connection', /^ended after 0 of 1500000 bytes$/, ({ socket }) => socket.end()],
]

withWorkers('strange answers write nothing, and are told', async ({ workers, path, inputFor }) => {
  for (const [what, fault, listener] of strange) {
    const received = await runJob(workers, 'receive-rest', await inputFor(listener, HALF))
    assert.match('fault' in received ? received.fault : 'whole', fault, what)
    assert.equal(readFileSync(path).byteLength, HALF, what)
  }
})

withWorkers(
  'what came before a connection broke is written',
  async ({ workers, path, inputFor }) => {
    const input = await inputFor((_, response) => {
      response.writeHead(200, { 'content-length': WHOLE.byteLength })
      response.write(WHOLE.subarray(0, HALF), () => response.socket?.end())
    })
    const received = await runJob(workers, 'receive-rest', input)
    assert.deepEqual(received, { fault: `ended after ${HALF} of ${WHOLE.byteLength} bytes` })
    assert.deepEqual(readFileSync(path), WHOLE.subarray(0, HALF))
  },
)

withWorkers(
  'a short piece before the end of a connection counts',
  async ({ workers, inputFor }) => {
    const input = await inputFor((_, response) => {
      response.writeHead(200, { 'content-length': WHOLE.byteLength })
      response.write(WHOLE.subarray(0, 1000), () => response.socket?.end())
    })
    const received = await runJob(workers, 'receive-rest', input)
    assert.deepEqual(received, { fault: `ended after 1000 of ${WHOLE.byteLength} bytes` })
  },
)

withWorkers('a server that has ended', async ({ workers, inputFor }) => {
  const ended = createServer().listen(0, '127.0.0.1')
  await once(ended, 'listening')
  const address = ended.address()
  assert(typeof address === 'object' && address !== null)
  ended.close()
  await once(ended, 'close')
  const input = await inputFor(honest)
  const received: Received = await runJob(workers, 'receive-rest', {
    ...input,
    place: { ...input.place, port: address.port },
  })
  assert.match('fault' in received ? received.fault : 'whole', /ECONNREFUSED/)
})

withWorkers('a full disk is an error with its code', async ({ workers, inputFor }) => {
  const input = await inputFor(honest)
  await assert.rejects(runJob(workers, 'receive-rest', { ...input, path: '/dev/full' }), {
    code: 'ENOSPC',
  })
})

withWorkers('it can be stopped while the server is silent', async ({ workers, inputFor }) => {
  const asked = Promise.withResolvers<void>()
  const left = Promise.withResolvers<void>()
  const input = await inputFor(({ socket }) => {
    socket.once('close', () => left.resolve())
    asked.resolve()
  })
  const job = workers.start('receive-rest', input)
  const step = job.next()
  await asked.promise
  const [ended] = await Promise.all([Promise.allSettled([step]), job.stop()])
  assert.equal(ended[0]?.status, 'rejected')
  await left.promise
})
