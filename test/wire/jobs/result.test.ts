/** Tests signing and verifying action results. */
import assert from 'node:assert/strict'
import { sign } from 'node:crypto'
import { test } from 'node:test'
import { decodeCbor, encodeCbor } from '../../../src/wire/codec/cbor.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import {
  ActionResultJson,
  countersignResult,
  decodeSignedResult,
  encodeSignedResult,
  verifySignedResult,
  signResult,
  type SignedResult,
} from '../../../src/wire/jobs/result.ts'
import { peerIdOf, publicKeyOf } from '../../../src/wire/core/signature.ts'
import { PeerId } from '../../../src/wire/core/names.ts'
import { BUILDER, OWNER, RESULT, signerOf } from '../samples.ts'

const refused = { code: 'MESH0210' }
const builderOnly = { countersigned: false }
const both = { countersigned: true }
const signed = signResult(RESULT, BUILDER)
const countersigned = countersignResult(signed, OWNER)

function flip(bytes: Uint8Array, at: number): Uint8Array<ArrayBuffer> {
  const copy = Uint8Array.from(bytes)
  copy[at] = (copy[at] ?? 0) ^ 1
  return copy
}

test('result: a correctly signed result is accepted', () => {
  assert.deepEqual(verifySignedResult(countersigned, both), RESULT)
  assert.deepEqual(verifySignedResult(signed, builderOnly), RESULT)
})

test('result: a result without a required countersignature is rejected', () => {
  assert.throws(() => verifySignedResult(signed, both), refused)
})

test('result: a result not signed by its named builder is rejected', () => {
  assert.throws(() => verifySignedResult(signResult(RESULT, OWNER), builderOnly), refused)
  const pretended: SignedResult = {
    ...signed,
    builder: { ...signResult(RESULT, OWNER).builder, peerId: BUILDER.peerId },
  }
  assert.throws(() => verifySignedResult(pretended, builderOnly), refused)
})

test('result: the signature check is skipped only if the result comes directly from its builder', () => {
  const builder = { ...signed.builder, signature: flip(signed.builder.signature, 0) }
  const unsigned: SignedResult = { ...signed, builder }
  assert.deepEqual(verifySignedResult(unsigned, { ...builderOnly, from: BUILDER.peerId }), RESULT)
  assert.throws(() => verifySignedResult(unsigned, { ...builderOnly, from: OWNER.peerId }), refused)
  const passedOn: SignedResult = { ...signed, builder: { ...builder, peerId: OWNER.peerId } }
  assert.throws(() => verifySignedResult(passedOn, { ...builderOnly, from: OWNER.peerId }), refused)
  assert.throws(() => verifySignedResult(unsigned, { ...both, from: BUILDER.peerId }), refused)
})

test('result: any changed byte in the body or signatures is detected', () => {
  for (let at = 0; at < signed.body.byteLength; at += 7)
    assert.throws(
      () => verifySignedResult({ ...countersigned, body: flip(signed.body, at) }, both),
      refused,
      `body byte ${at}`,
    )
  for (let at = 0; at < 64; at += 9) {
    const builder = {
      ...countersigned.builder,
      signature: flip(countersigned.builder.signature, at),
    }
    assert.throws(() => verifySignedResult({ ...countersigned, builder }, both), refused)
    const { owner } = countersigned
    assert(owner !== undefined)
    assert.throws(
      () =>
        verifySignedResult(
          { ...countersigned, owner: { ...owner, signature: flip(owner.signature, at) } },
          builderOnly,
        ),
      refused,
    )
  }
})

test('result: signatures and countersignatures are not interchangeable', () => {
  assert.throws(
    () => verifySignedResult({ ...signed, owner: signed.builder }, builderOnly),
    refused,
  )
  const { owner } = countersignResult(signed, BUILDER)
  assert(owner !== undefined)
  assert.throws(() => verifySignedResult({ ...signed, builder: owner }, builderOnly), refused)
})

test('result: a countersignature is invalid for another body', () => {
  const other = signResult({ ...RESULT, exitCode: 1 }, BUILDER)
  assert(countersigned.owner !== undefined)
  assert.throws(() => verifySignedResult({ ...other, owner: countersigned.owner }, both), refused)
})

test('result: a body that is not canonical or not a result is refused even with good signatures', () => {
  const value = decodeCbor(signed.body, 'result')
  assert(typeof value === 'object')
  for (const changes of [{}, { more: 1 }, { exitCode: 256 }, { attempt: 'x' }, { v: 2 }]) {
    const body = encodeCbor({ ...value, ...changes })
    const signature = new Uint8Array(
      sign(null, Buffer.concat([Buffer.from('mesh result v1\0'), body]), BUILDER.privateKey),
    )
    const open = (): unknown =>
      verifySignedResult({ body, builder: { peerId: BUILDER.peerId, signature } }, builderOnly)
    if (Object.keys(changes).length === 0) assert.deepEqual(open(), RESULT)
    else assert.throws(open, refused, JSON.stringify(changes))
  }
})

test('result: signed results survive the wire; malformed ones are refused', () => {
  assert.deepEqual(decodeSignedResult(encodeSignedResult(countersigned)), countersigned)
  for (const value of [
    {},
    { body: 'x' },
    { ...signed, builder: { peerId: BUILDER.peerId, signature: new Uint8Array(63) } },
    { ...signed, body: new Uint8Array(256 * 1024 + 1) },
  ])
    assert.throws(() => decodeSignedResult(encodeCbor(value)), refused)
})

test('result: survives a JSON round trip', () => {
  assert.deepEqual(ActionResultJson.parse(JSON.parse(JSON.stringify(RESULT))), RESULT)
})

test('peer-id: a peer id encodes an Ed25519 public key, and other ids are rejected', () => {
  const { peerId } = signerOf('anybody')
  assert(PeerId.safeParse(peerId).success)
  const key = publicKeyOf(peerId).export({ format: 'der', type: 'spki' }).subarray(-32)
  assert.equal(peerIdOf(key), peerId)
  for (const text of [
    '',
    '12D3KooW',
    'QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG',
    peerIdOf(key).slice(0, -1),
    `${peerId}1`,
    '0OIl',
  ])
    assert.throws(() => publicKeyOf(text), Error, text)
  // The peer id of the key of RFC 8032, test 1, as js-libp2p prints it.
  assert.equal(
    peerIdOf(
      Buffer.from('d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a', 'hex'),
    ),
    '12D3KooWQK1wnefoLrcVHbbnf5tLzbopUd3K3bFAoJpA7YJgL5pV',
  )
  assert.notEqual(sha256(peerId), sha256(BUILDER.peerId))
})
