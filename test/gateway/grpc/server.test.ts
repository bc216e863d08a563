/** Calls whose client is gone by the time that they are answered. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { constants } from 'node:http2'
import { Socket } from 'node:net'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { pino } from 'pino'
import { openGrpc, type Method } from '../../../src/gateway/grpc/server.ts'
import { GrpcError, STATUS } from '../../../src/gateway/grpc/status.ts'
import { readUnaryRequest } from '../../../src/gateway/grpc/unary.ts'
import { framed, openClient } from '../reapi/grpc-client.ts'

const EMPTY = new Uint8Array()

for (const code of [constants.NGHTTP2_NO_ERROR, constants.NGHTTP2_CANCEL])
  for (const [begins, fails] of [
    [false, false],
    [false, true],
    [true, false],
    [true, true],
  ])
    test(`grpc: the server survives a reset with code ${code} before the ${begins ? 'trailers' : 'headers'} of a call that ${fails ? 'fails' : 'ends'}`, async () => {
      const [called, reset, ended] = [1, 2, 3].map(() => Promise.withResolvers<void>())
      assert(called !== undefined && reset !== undefined && ended !== undefined)
      const slow: Method = async function* (call) {
        try {
          await readUnaryRequest(call)
          if (begins) yield EMPTY
          called.resolve()
          await reset.promise
          if (fails) throw new GrpcError(STATUS.notFound, 'absent')
          yield EMPTY
        } finally {
          ended.resolve()
        }
      }
      const quick: Method = async function* () {
        yield EMPTY
      }
      await using client = await openClient(
        new Map(Object.entries({ '/slow': slow, '/quick': quick })),
      )
      const stream = client.session.request({ ':method': 'POST', ':path': '/slow' })
      stream
        .on('error', () => undefined)
        .resume()
        .write(framed(EMPTY))
      await called.promise
      // Node keeps a closed stream as long as it has unread bytes.
      await new Promise((resolve) => stream.write(framed(EMPTY), resolve))
      stream.close(code)
      await once(stream, 'close')
      assert.equal((await client.call('/quick')).status, STATUS.ok)
      reset.resolve()
      await ended.promise
      assert.equal((await client.call('/quick')).status, STATUS.ok)
    })

test('grpc: serving an already closed socket does not throw', async () => {
  const take = openGrpc({ log: pino({ level: 'silent' }) }, new Map())
  const socket = new Socket().destroy()
  assert.doesNotThrow(() => take(socket))
  await setImmediate()
})

test('grpc: an overlong error message is truncated and does not close the connection', async () => {
  const message = `\ud800${'é'.repeat(100_000)}`
  const refuse: Method = () => {
    throw new GrpcError(STATUS.invalidArgument, message)
  }
  await using client = await openClient(new Map([['/refuse', refuse]]))
  for (let count = 0; count < 2; count++) {
    const { status, text } = await client.call('/refuse', EMPTY)
    assert.equal(status, STATUS.invalidArgument)
    assert.match(text, /^.é+…$/)
  }
})
