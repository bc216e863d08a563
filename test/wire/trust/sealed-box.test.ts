/** Tests public-key encryption with sealed boxes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { makeBoxKeys, seal, unseal } from '../../../src/wire/trust/sealed-box.ts'

const KEYS = makeBoxKeys()
const refused = { code: 'MESH0210' }

test("sealed-box: any content decrypts with the recipient's key", async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 5_000 }), (bytes) => {
      const box = seal(bytes, KEYS.publicKey)
      assert.deepEqual(new Uint8Array(unseal(box, KEYS)), bytes)
    }),
    { numRuns: 30 },
  )
})

test('sealed-box: encryption is randomized and hides the plaintext', () => {
  const bytes = Buffer.from('open sesame'.repeat(10))
  const [one, other] = [seal(bytes, KEYS.publicKey), seal(bytes, KEYS.publicKey)]
  assert.notDeepEqual(one.subarray(48), other.subarray(48))
  for (const box of [one, other]) assert(!Buffer.from(box).includes('open'))
})

test('sealed-box: decryption fails with a wrong key or a modified or truncated box', () => {
  const box = seal(Buffer.from('open sesame'), KEYS.publicKey)
  assert.throws(() => unseal(box, makeBoxKeys()), refused)
  for (let at = 0; at < box.byteLength; at++) {
    assert.throws(() => unseal(box.with(at, (box[at] ?? 0) ^ 1), KEYS), refused, `byte ${at}`)
    assert.throws(() => unseal(box.subarray(0, at), KEYS), refused, `${at} bytes`)
  }
  assert.throws(() => unseal(new Uint8Array([...box, 0]), KEYS), refused)
})

test('sealed-box: an invalid public key is rejected', () => {
  for (const length of [0, 31, 33])
    assert.throws(() => seal(Buffer.from('x'), new Uint8Array(length)), refused)
  // A small-order point would make the shared secret predictable.
  assert.throws(() => seal(Buffer.from('x'), new Uint8Array(32)), refused)
})
