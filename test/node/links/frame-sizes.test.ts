/** Frames cross an encrypted connection whole, whichever cipher Noise chooses for their size. @mesh */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { host, never, PROTOCOL, until } from '../hosts.ts'

test('links: frames of any size arrive, several of them in one read too', async () => {
  await using listener = await host(21)
  await using dialer = await host(22, { listen: [] })
  const accepted: FrameChannel[] = []
  const frameBytesMax = 300_000
  await listener.handle(PROTOCOL, { frameBytesMax, streamsMax: 1 }, (each) => accepted.push(each))
  const place = { addresses: listener.listenAddresses() }
  const there = await dialer.open(place, PROTOCOL, { frameBytesMax, signal: never })
  await until(() => accepted.length === 1)
  const sizes = [1, 1_150, 1_170, 1_184, 1_185, 1_200, 4_000, 70_000, 250_000, 2]
  const send = async (from: FrameChannel | undefined, to: FrameChannel | undefined) => {
    for (const size of sizes) void from?.send(Buffer.alloc(size, size))
    for (const size of sizes)
      assert.deepEqual(Buffer.from((await to?.receive()) ?? ''), Buffer.alloc(size, size))
  }
  await send(there, accepted[0])
  await send(accepted[0], there)
})
