/** A small message is one write to the socket, and the window updates that are held back never stop a stream. */
import assert from 'node:assert/strict'
import { Socket } from 'node:net'
import { test } from 'node:test'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { host, never, PROTOCOL, until } from '../hosts.ts'

test('links: a small frame is one socket write, and a stream continues past its flow control window', async (t) => {
  await using listener = await host(23)
  await using dialer = await host(24, { listen: [] })
  const accepted: FrameChannel[] = []
  const frameBytesMax = 2_000
  await listener.handle(PROTOCOL, { frameBytesMax, streamsMax: 1 }, (each) => accepted.push(each))
  const place = { addresses: listener.listenAddresses() }
  const there = await dialer.open(place, PROTOCOL, { frameBytesMax, signal: never })
  await until(() => accepted.length === 1)

  const write = t.mock.method(Socket.prototype, 'write')
  // More than the largest window of 1 MiB.
  const frameCount = 700
  for (let at = 0; at < frameCount; at++) {
    await there.send(Buffer.alloc(frameBytesMax, at))
    assert.equal((await accepted[0]?.receive())?.[0], at % 256)
  }
  const count = write.mock.callCount()
  assert(count >= frameCount && count < 1.2 * frameCount, `${count} writes`)
})
