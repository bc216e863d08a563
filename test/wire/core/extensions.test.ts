/** What a node does with the extensions of a later version. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { Extensions } from '../../../src/wire/core/extensions.ts'
import { decodeAction, encodeAction } from '../../../src/wire/jobs/action.ts'
import {
  decodeUnverifiedResult,
  signResult,
  verifySignedResult,
} from '../../../src/wire/jobs/result.ts'
import { signCertificate, type Certificate } from '../../../src/wire/trust/certificate.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { ACTION, BUILDER, OWNER, RESULT } from '../samples.ts'

const LATER = { later: { flag: true, count: -3, text: 'ä' }, list: [1, 'a'], constructor: 'x' }
const optional = { extensions: { optional: LATER } }
const required = { extensions: { required: { later: true } } }
const refusal = (what: string) => ({
  code: 'MESH0210',
  message: `${what} requires the extension "later", which this version of mesh does not know`,
})

test('extensions: an action keeps an unknown optional one, and is refused with a required one', () => {
  assert.deepEqual(decodeAction(encodeAction({ ...ACTION, ...optional })), {
    ...ACTION,
    ...optional,
  })
  assert.throws(() => decodeAction(encodeAction({ ...ACTION, ...required })), refusal('the job'))
})

test('extensions: a result with an unknown required one can be forwarded, but not used', () => {
  const verify = (more: object) =>
    verifySignedResult(signResult({ ...RESULT, ...more }, BUILDER), { countersigned: false })
  assert.deepEqual(verify(optional), { ...RESULT, ...optional })
  assert.throws(() => verify(required), refusal('the result of build-1'))
  const result = { ...RESULT, ...required }
  assert.deepEqual(decodeUnverifiedResult(signResult(result, BUILDER)), result)
})

test('extensions: a certificate with an unknown required one admits nobody', () => {
  const certificate: Certificate = {
    v: 1,
    mesh: OWNER.peerId,
    issuer: OWNER.peerId,
    holder: BUILDER.peerId,
    name: 'w1',
    roles: ['worker'],
    tags: [],
    notBeforeWallMs: 0,
    notAfterWallMs: 10,
  }
  const admit = (more: object) =>
    new TrustState(OWNER.peerId).admit(
      signCertificate({ ...certificate, ...more }, OWNER),
      BUILDER.peerId,
      5,
    )
  assert.deepEqual(admit(optional), { ...certificate, ...optional })
  assert.throws(() => admit(required), refusal('the certificate of w1'))
})

test('extensions: values are the same after JSON and CBOR, and have bounds', () => {
  const parsed = Extensions.parse(JSON.parse(JSON.stringify(optional.extensions)))
  assert.deepEqual(
    decodeObject(Extensions, encodeObject(Extensions, parsed), 'it'),
    optional.extensions,
  )
  const many = Object.fromEntries(Array.from({ length: 9 }, (_, at) => [`e${at}`, true]))
  const long = Array.from({ length: 3000 }, () => 1)
  for (const values of [many, { long }, { fraction: 0.5 }, { deep: [[1]] }, { 'A b': 1 }])
    assert.equal(Extensions.safeParse({ required: values }).success, false)
})
