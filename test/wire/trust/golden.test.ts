/**
 * Golden tests of trust formats. Certificates and signed statements are kept for years, and every version must
 * understand the handshake.
 */
import assert from 'node:assert/strict'
import { createPrivateKey } from 'node:crypto'
import { test } from 'node:test'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { verifyCertificateSignature, signCertificate } from '../../../src/wire/trust/certificate.ts'
import { Handshake, HandshakeResponse } from '../../../src/wire/trust/handshake.ts'
import {
  decodeJoinToken,
  encodeJoinToken,
  type JoinToken,
} from '../../../src/wire/trust/join-token.ts'
import { verifyProofSignature, signCallerProof } from '../../../src/wire/trust/proof.ts'
import { unseal } from '../../../src/wire/trust/sealed-box.ts'
import { verifyCaStatement, signCaStatement } from '../../../src/wire/trust/trust-fact.ts'
import {
  signHandshakeResponse,
  verifyHandshakeResponse,
  verifyHandshake,
  signHandshake,
} from '../../../src/wire/trust/web-handshake.ts'
import { assertGolden, golden } from '../golden-files.ts'
import {
  CERTIFICATE,
  FIRST,
  MEMBER,
  NOW_MS,
  POLICY,
  PROOF,
  REVOCATION,
  SUCCESSION,
} from './samples.ts'

test('golden: the encoding of a certificate is stable', async () => {
  const bytes = await assertGolden('certificate-v1', signCertificate(CERTIFICATE, FIRST))
  assert.deepEqual(verifyCertificateSignature(bytes), CERTIFICATE)
})

test('golden: the encoding of CA statements is stable', async () => {
  for (const fact of [SUCCESSION, REVOCATION, POLICY]) {
    const bytes = await assertGolden(`${fact.type}-v1`, signCaStatement(fact, FIRST))
    assert.deepEqual(verifyCaStatement(bytes), fact)
  }
})

test('golden: the encoding of a signed API call authorization is stable', async () => {
  const bytes = await assertGolden('proof-v1', signCallerProof(PROOF, MEMBER))
  assert.deepEqual(verifyProofSignature(bytes), PROOF)
})

test('golden: the encoding of a join token is stable', () => {
  const token: JoinToken = {
    root: FIRST.peerId,
    secret: new Uint8Array(16).fill(7),
    roles: ['worker', 'store'],
    notAfterWallMs: NOW_MS,
    places: [['10.0.0.7', 7421, 7420]],
  }
  const text =
    'meshjoin1_2sL6T7sDXYeUhv7iu1myBGShbMBcacvwY8vHUa3reuLpVL5qT3yTY9wYqa2kkZ6JmVB83kqDrr5LdybW62gerxuC6setofvB8mwwfaWJvtWrSg'
  assert.equal(encodeJoinToken(token), text)
  assert.deepEqual(decodeJoinToken(text), token)
})

const GREETING: Handshake = {
  v: 1,
  versions: { min: 1, max: 2 },
  program: '0.1.0',
  wallMs: NOW_MS,
  certificate: signCertificate(CERTIFICATE, FIRST),
  successions: [signCaStatement(SUCCESSION, FIRST)],
  join: { secret: new Uint8Array(16).fill(7), name: 'arm-1' },
}

test('golden: the encoding of the node handshake is stable', async () => {
  const asked = await assertGolden('greeting-v1', encodeObject(Handshake, GREETING))
  assert.deepEqual(decodeObject(Handshake, asked, 'greeting'), GREETING)
  const refusal: HandshakeResponse = {
    type: 'refused',
    code: 'MESH0111',
    message: 'this join token was revoked by ann',
    hints: ['ask for a new one: mesh token create'],
  }
  const answered = await assertGolden(
    'greeting-answer-v1',
    encodeObject(HandshakeResponse, refusal),
  )
  assert.deepEqual(decodeObject(HandshakeResponse, answered, 'answer'), refusal)
})

test('golden: the encoding of the HTTPS handshake is stable', async () => {
  const server = sha256('certificate of the server')
  const words = new Uint8Array([1, 2, 3])
  const question = await assertGolden('web-greeting-v1', signHandshake(words, server, MEMBER))
  assert.equal(verifyHandshake(question, server).speaker, MEMBER.peerId)
  const answer = await assertGolden(
    'web-greeting-answer-v1',
    signHandshakeResponse(words, question, server, FIRST),
  )
  assert.equal(verifyHandshakeResponse(answer, question, server).speaker, FIRST.peerId)
})

/** DER head of an X25519 private key (RFC 8410); its 32 bytes follow. */
const PKCS8_HEAD = Buffer.from('302e020100300506032b656e04220420', 'hex')

test('golden: a version 1 sealed box still decrypts', async () => {
  const { bytes } = await golden('sealed-box-v1')
  const privateKey = createPrivateKey({
    key: Buffer.concat([PKCS8_HEAD, Buffer.from(sha256('box'), 'hex')]),
    format: 'der',
    type: 'pkcs8',
  })
  const publicKey = Buffer.from(
    '363c13046f2bb1cd026db0ca4517f12ffdc3411587041e06344d28e710890044',
    'hex',
  )
  assert.equal(Buffer.from(unseal(bytes, { publicKey, privateKey })).toString(), 'open sesame')
})
