/** What the coordinator makes of a request that a relay has passed on or changed. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { decodeCbor, decodeObject, encodeCbor, encodeObject } from '../../../src/wire/codec/cbor.ts'
import {
  checkSignedBytes,
  signedScopeOfRequest,
  signingDigestOfRequest,
} from '../../../src/wire/work/submission-signature.ts'
import { signCallerProof, type SignedScope } from '../../../src/wire/trust/proof.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import {
  parseSignedSubmission,
  SignedSubmission,
  submittedBytes,
  toSignedSubmission,
} from '../../../src/wire/work/signed-submission.ts'
import { DIRECT } from '../jobs/derivation-samples.ts'
import { OWNER } from '../samples.ts'

const graphOf = (derivation = DIRECT): RequestWire['graph'] => ({
  v: 1,
  name: 'g',
  derivations: [derivation],
  wanted: [derivation.name],
})
const PLAIN: RequestWire = {
  id: 'r-23456789abcd',
  user: 'ann',
  entry: { peerId: OWNER.peerId, name: 'laptop' },
  graph: graphOf(),
  priority: 50,
  keepGoing: false,
  noWait: false,
  submittedAtWall: 1,
}
/** Each has a field that is not in the proof's subject. */
const MEANINGS: readonly Partial<RequestWire>[] = [
  { replacesCached: true },
  { piece: { of: PLAIN.id, from: 0, total: 2, weight: 1 } },
  { knownFailuresMs: 1000 },
  { partOf: 'r-23456789wxyz' },
  { session: 's-0123456789abcdef' },
  { graph: graphOf({ ...DIRECT, optional: ['src'] }) },
  { graph: graphOf({ ...DIRECT, extensions: { optional: { later: 1 } } }) },
  { graph: graphOf({ ...DIRECT, extensions: { required: { later: 1 } } }) },
]

const prove = ({ subject, nonce = new Uint8Array(8) }: SignedScope) =>
  signCallerProof(
    {
      v: 1,
      holder: OWNER.peerId,
      certificate: null,
      user: 'ann',
      subject,
      nonce,
      notAfterWallMs: 1,
    },
    OWNER,
  )
const sign = (request: RequestWire) => prove(signedScopeOfRequest(request))
const forward = (request: RequestWire) =>
  parseSignedSubmission(
    decodeObject(
      SignedSubmission,
      encodeObject(SignedSubmission, toSignedSubmission(request)),
      'it',
    ),
  )
const checked = (request: RequestWire, proof: Uint8Array): RequestWire => {
  checkSignedBytes(request, proof)
  return request
}
/** Leaves out the bytes, and the keys without a value. */
const fieldsOf = (request: RequestWire): unknown =>
  JSON.parse(JSON.stringify({ ...request, submitted: undefined }))

test('signed request: it arrives whole', () => {
  for (const meaning of MEANINGS) {
    const request = { ...PLAIN, ...meaning }
    assert.deepEqual(fieldsOf(checked(forward(request), sign(request))), request)
  }
})

test('signed request: the -0 that JSON allows is signed and forwarded as 0', () => {
  const withZero = (zero: number): RequestWire => ({
    ...PLAIN,
    graph: graphOf({ ...DIRECT, needs: { ...DIRECT.needs, diskBytes: zero } }),
    sessionJobs: zero,
  })
  assert.deepEqual(signedScopeOfRequest(withZero(-0)), signedScopeOfRequest(withZero(0)))
  assert.deepEqual(forward(withZero(-0)), forward(withZero(0)))
})

test('signed request: it is refused if a relay adds or drops a field', () => {
  for (const meaning of MEANINGS) {
    const request = { ...PLAIN, ...meaning }
    assert.equal(signingDigestOfRequest(request), signingDigestOfRequest(PLAIN))
    assert.throws(() => checked(forward(request), sign(PLAIN)), { code: 'MESH0210' })
    assert.throws(() => checked(forward(PLAIN), sign(request)), { code: 'MESH0210' })
  }
})

test('signed request: a field of a later version passes two relays, and its signature holds', () => {
  const known = decodeCbor(submittedBytes(PLAIN), 'it')
  assert(typeof known === 'object')
  const bytes = encodeCbor({ ...known, later: [1, 2] })
  const request = { ...PLAIN, submitted: { bytes, hasUnknownFields: false } }
  const arrived = checked(forward(forward(request)), sign(request))
  assert.deepEqual(arrived.submitted, { bytes, hasUnknownFields: true })
  assert.deepEqual(fieldsOf(arrived), PLAIN)
  assert.equal(forward(PLAIN).submitted?.hasUnknownFields, false)
})

test('signed request: a relay can let a part stand alone, but cannot make a request a part', () => {
  const part = forward({ ...PLAIN, partOf: 'r-23456789wxyz' })
  const alone = checked(forward({ ...part, partOf: PLAIN.id }), sign(part))
  assert.deepEqual(fieldsOf(alone), { ...PLAIN, partOf: PLAIN.id })
  assert.deepEqual(fieldsOf(forward({ ...forward(PLAIN), partOf: PLAIN.id })), PLAIN)
})
