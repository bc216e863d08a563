/** Tests self-signed peer records and access tokens. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { mintToken, verifyAccessToken } from '../../../src/wire/trust/access-token.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import {
  isSelfSigned,
  PeerRecord,
  signRecord,
  type UnsignedPeerRecord,
} from '../../../src/wire/trust/peer-record.ts'
import { signerOf } from '../samples.ts'

const SIGNER = signerOf('node')
const OTHER = signerOf('other')
const FACTS: UnsignedPeerRecord = {
  peerId: SIGNER.peerId,
  name: 'w1',
  roles: ['worker', 'store'],
  addresses: ['/ip4/10.0.0.7/tcp/7421'],
  http: 'https://10.0.0.7:7420',
  tls: sha256('certificate'),
  loopback: 'l1',
}

test('peer-record: a signed record verifies, also after encoding and decoding', () => {
  const record = signRecord(FACTS, 3, SIGNER)
  assert(isSelfSigned(record))
  const travelled = decodeObject(PeerRecord, encodeObject(PeerRecord, record), 'record')
  assert.deepEqual(travelled, record)
  assert(isSelfSigned(travelled))
  const { tls, loopback, ...least } = FACTS
  assert(isSelfSigned(signRecord({ ...least, http: null }, 0, SIGNER)), `${tls} ${loopback}`)
})

test('peer-record: a changed field, a missing signature or another signer fails verification', () => {
  const record = signRecord(FACTS, 3, SIGNER)
  const { proof, ...facts } = record
  assert(proof !== undefined)
  const changes: Partial<PeerRecord>[] = [
    { name: 'w2' },
    { roles: ['worker'] },
    { addresses: [] },
    { http: 'https://10.0.0.8:7420' },
    { http: null },
    { tls: sha256('another') },
    { loopback: 'l2' },
    { peerId: OTHER.peerId },
    { proof: { ...proof, seq: 4 } },
    { proof: { ...proof, signature: new Uint8Array(64) } },
  ]
  for (const change of changes)
    assert(!isSelfSigned({ ...record, ...change }), JSON.stringify(change))
  assert(!isSelfSigned(facts))
  assert(!isSelfSigned(signRecord(FACTS, 3, OTHER)))
  // A well-formed peer id that contains no valid key.
  const nobody = `12D3KooW${'1'.repeat(44)}`
  assert(!isSelfSigned({ ...record, peerId: nobody }))
})

const HOLDER = {
  holder: OTHER.peerId,
  certificate: sha256('certificate'),
  roles: ['worker' as const],
}

test('access-token: a token is header-safe and decodes to its signed claims', () => {
  const token = mintToken(HOLDER, 1_700_000_000_000, SIGNER)
  assert.match(token, /^[\w-]{1,1024}$/)
  assert.deepEqual(verifyAccessToken(token), {
    v: 2,
    ...HOLDER,
    issuer: SIGNER.peerId,
    notAfterWallMs: 1_700_000_000_000,
  })
})

test('access-token: malformed and modified tokens are rejected', async () => {
  const token = mintToken(HOLDER, 1_700_000_000_000, SIGNER)
  for (const wrong of ['', 'x', token.slice(1), `${token}A`, `${token} `, 'A'.repeat(2000)])
    assert.throws(() => verifyAccessToken(wrong), { code: 'MESH0210' }, wrong.slice(0, 40))
  const bytes = Buffer.from(token, 'base64url')
  await fc.assert(
    fc.property(fc.nat(bytes.length - 1), fc.integer({ min: 1, max: 255 }), (at, mask) => {
      const damaged = Buffer.from(bytes)
      damaged[at] = (damaged[at] ?? 0) ^ mask
      assert.throws(() => verifyAccessToken(damaged.toString('base64url')), { code: 'MESH0210' })
    }),
  )
})

test('access-token, peer-record: the bytes that are signed never change', () => {
  const { proof } = signRecord(FACTS, 3, SIGNER)
  assert.equal(
    Buffer.from(proof?.signature ?? []).toString('hex'),
    'abff171174f0edab17dacb4850d01143f8e12186f57818350572cc5bb8bb22180eaa629d0699ebfd3e21f0c2b25120a339ab2059b603615b1fd042188c690f04',
  )
  assert.equal(
    mintToken(HOLDER, 1_700_000_000_000, SIGNER),
    'pmF2AmVyb2xlc4Fmd29ya2VyZmhvbGRlcng0MTJEM0tvb1dSMmlkU0ppQ3JLRmdvcXNjWEtmWEpES2lMb2d4YVZIS0RuWmt6cHVQbks1YmZpc3N1ZXJ4NDEyRDNLb29XTHpHdHBoS0pUcE1hbldCc0YyMXZLbnNzc2tCdU5UcFlVSjl1ekVaVEVoTFBrY2VydGlmaWNhdGVYIAPWbdCINcHKPxKMzqzR8xrJQWMJayD0Ra6EKFvAgy1ybm5vdEFmdGVyV2FsbE1zGwAAAYvP5WgA5KHxAjwiCPJzEY66YVY1VNunVw1QQ7Fvjnm9kH8RI62ERpot8lneIfHb5oaqfRjTmdL155TRX8dzLtE0Jf3oAA',
  )
})
