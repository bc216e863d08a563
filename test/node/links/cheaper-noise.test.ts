/** What Noise is spared changes no byte, and is found in the libp2p that is installed. */
import assert from 'node:assert/strict'
import { KeyObject } from 'node:crypto'
import { test } from 'node:test'
import { noise } from '@chainsafe/libp2p-noise'
import type { ConnectionEncrypter } from '@libp2p/interface'
import { createLibp2p } from 'libp2p'
import { hasCrypto, withKnownKeys } from '../../../src/node/links/cheaper-noise.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { host, never, PROTOCOL, until } from '../hosts.ts'

async function realNoise(): Promise<ConnectionEncrypter> {
  const made: ConnectionEncrypter[] = []
  const make: ReturnType<typeof noise> = (components) => {
    const encrypter = noise()(components)
    made.push(encrypter)
    return encrypter
  }
  await createLibp2p({ start: false, connectionEncrypters: [make] })
  const [encrypter] = made
  assert(encrypter !== undefined)
  return encrypter
}

test('cheaper noise: Node is given the same key object for each large frame', async () => {
  const encrypter = await realNoise()
  assert(hasCrypto(encrypter), 'Noise has its cryptography where it was')
  const { crypto } = encrypter
  const { encrypt, decrypt } = crypto
  const keys: (Uint8Array | KeyObject)[] = []
  crypto.encrypt = (text, nonce, ad, key) => {
    keys.push(key)
    return encrypt(text, nonce, ad, key)
  }
  withKnownKeys(encrypter)
  const key = new Uint8Array(32).fill(7)
  const nonce = new Uint8Array(12)
  const none = new Uint8Array()
  for (const size of [1, 1199, 1200, 5000]) {
    const sealed = crypto.encrypt(new Uint8Array(size).fill(size), nonce, none, key)
    const opened = decrypt(sealed, nonce, none, key).subarray()
    assert.deepEqual(Buffer.from(opened), Buffer.alloc(size, size))
    assert.deepEqual(crypto.decrypt(sealed, nonce, none, key).subarray(), opened)
  }
  assert.deepEqual(
    keys.map((each) => each instanceof KeyObject),
    [false, false, true, true],
  )
  assert.equal(keys[2], keys[3])
})

test('cheaper noise: frames of any size arrive, several of them in one read too', async () => {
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
