/** Tests join tokens, including damage from copying and pasting. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  decodeJoinToken,
  encodeJoinToken,
  type JoinToken,
} from '../../../src/wire/trust/join-token.ts'
import { ROLES } from '../../../src/wire/trust/roles.ts'
import { FIRST, NOW_MS } from './samples.ts'

const TOKEN: JoinToken = {
  root: FIRST.peerId,
  secret: new Uint8Array(16).fill(7),
  roles: ['worker', 'store'],
  notAfterWallMs: NOW_MS,
  places: [['10.0.0.7', 7421, 7420]],
}
const TEXT = encodeJoinToken(TOKEN)

const port = fc.nat(65_535)
const tokens: fc.Arbitrary<JoinToken> = fc.record(
  {
    root: fc.constant(FIRST.peerId),
    secret: fc.uint8Array({ minLength: 16, maxLength: 16 }),
    roles: fc.subarray([...ROLES], { minLength: 1 }),
    notAfterWallMs: fc.nat(2 ** 31).map((seconds) => seconds * 1000),
    places: fc.array(fc.tuple(fc.domain(), port, port), { minLength: 1, maxLength: 4 }),
  },
  { noNullPrototype: true },
)

test('join-token: any token survives encoding and decoding', async () => {
  await fc.assert(
    fc.property(tokens, (token) => {
      const text = encodeJoinToken(token)
      assert.match(text, /^meshjoin1_[1-9A-HJ-NP-Za-km-z]+$/)
      assert.deepEqual(decodeJoinToken(text), token)
    }),
  )
})

test('join-token: line breaks and spaces are ignored', () => {
  const wrapped = `  ${TEXT.replaceAll(/.{40}/g, '$&\r\n  ')}\n`
  assert.deepEqual(decodeJoinToken(wrapped), TOKEN)
})

test('join-token: a token is extracted from surrounding pasted text', () => {
  for (const pasted of [
    `"${TEXT}"`,
    `\`${TEXT}\`.`,
    `<${TEXT}>`,
    `MESH_TOKEN=${TEXT}`,
    `To add a machine, run this there:\n\n    echo ${TEXT} | mesh-node join --run\n\n  mesh a-b\n`,
    `> ${TEXT.slice(0, 60)}\n> ${TEXT.slice(60)}\n`,
    `${TEXT.slice(0, 60)}=\r\n${TEXT.slice(60)}`,
    `\u200b${TEXT}\u200b`,
  ])
    assert.deepEqual(decodeJoinToken(pasted), TOKEN, pasted)
})

test('join-token: the error for a truncated token gives its actual and expected length', () => {
  for (let length = 'meshjoin1_'.length; length < TEXT.length; length++) {
    const whole = length < 12 ? '' : ` of ${TEXT.length}`
    assert.throws(() => decodeJoinToken(TEXT.slice(0, length)), {
      code: 'MESH0110',
      message: `the join token is incomplete: ${length}${whole} characters, checksum wrong`,
    })
  }
})

test('join-token: a replaced, inserted or transposed character is detected', async () => {
  const at = fc.integer({ min: 'meshjoin1_'.length, max: TEXT.length - 1 })
  const letter = fc.constantFrom('0', '1', 'A', 'Z', 'a', 'z', 'I', 'l', '-', '.', 'é')
  await fc.assert(
    fc.property(at, letter, (place, other) => {
      const [before, after] = [TEXT.slice(0, place), TEXT.slice(place)]
      const changed = [
        `${before}${other}${after.slice(1)}`,
        `${before}${other}${after}`,
        `${before}${after.slice(1, 2)}${after.slice(0, 1)}${after.slice(2)}`,
      ].filter((text) => !text.startsWith(TEXT))
      for (const text of changed)
        assert.throws(() => decodeJoinToken(text), { code: 'MESH0110' }, text)
    }),
  )
})

test('join-token: text without a token gets a specific error', () => {
  const cases = {
    '': 'there is no join token',
    '\n': 'there is no join token',
    'ssh-ed25519 AAAA': 'a join token begins with meshjoin1_, this does not',
    meshpass1_xyz: 'a join token begins with meshjoin1_, this does not',
  }
  for (const [text, message] of Object.entries(cases))
    assert.throws(() => decodeJoinToken(text), { code: 'MESH0110', message })
})
