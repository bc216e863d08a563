/** Tests that the HTTPS handshake is bound to one server and one request. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { sha256 } from '../../../src/wire/core/digest.ts'
import {
  signHandshakeResponse,
  verifyHandshakeResponse,
  verifyHandshake,
  signHandshake,
} from '../../../src/wire/trust/web-handshake.ts'
import { FIRST, MEMBER } from './samples.ts'

const SERVER = sha256('certificate')
const BETWEEN = sha256('certificate of somebody in between')
const WORDS = new Uint8Array([1, 2, 3])
const QUESTION = signHandshake(WORDS, SERVER, MEMBER)
const ANSWER = signHandshakeResponse(WORDS, QUESTION, SERVER, FIRST)
const refused = { code: 'MESH0210', message: /has not signed that for this connection$/ }

test("HTTPS handshake: each side verifies the other's signed message", () => {
  const { words, speaker } = verifyHandshake(QUESTION, SERVER)
  assert.deepEqual([words, speaker], [WORDS, MEMBER.peerId])
  const answer = verifyHandshakeResponse(ANSWER, QUESTION, SERVER)
  assert.deepEqual([answer.words, answer.speaker], [WORDS, FIRST.peerId])
})

test('HTTPS handshake: a message signed for one server is rejected for another', () => {
  assert.throws(() => verifyHandshake(QUESTION, BETWEEN), refused)
  assert.throws(() => verifyHandshakeResponse(ANSWER, QUESTION, BETWEEN), refused)
})

test('HTTPS handshake: a response is bound to its request, and cannot be used as a request', () => {
  const another = signHandshake(new Uint8Array([4]), SERVER, MEMBER)
  assert.throws(() => verifyHandshakeResponse(ANSWER, another, SERVER), refused)
  assert.throws(() => verifyHandshake(ANSWER, SERVER), refused)
  assert.throws(() => verifyHandshakeResponse(QUESTION, QUESTION, SERVER), refused)
})

test('HTTPS handshake: any changed byte is detected', () => {
  for (let at = 0; at < QUESTION.byteLength; at++) {
    const damaged = QUESTION.with(at, (QUESTION[at] ?? 0) ^ 1)
    assert.throws(() => verifyHandshake(damaged, SERVER), { code: 'MESH0210' }, `byte ${at}`)
  }
})
