/** What the coordinator makes of a request that a relay has passed on, changed, or put into the form of 0.5. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withGuardedFields } from '../../../src/node/trust/guarded-fields.ts'
import { decodeCbor, decodeObject, encodeCbor, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { guardExtensions } from '../../../src/wire/released/disguises.ts'
import {
  keepSignedFields,
  signedScopeOfRequest,
  signingDigestOfRequest,
} from '../../../src/wire/released/submission-signature.ts'
import { signCallerProof, type SignedScope } from '../../../src/wire/trust/proof.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import {
  ParsedSubmission,
  parseSignedSubmission,
  SignedSubmission,
  submittedBytes,
  toSignedSubmission,
} from '../../../src/wire/work/signed-submission.ts'
import { DIRECT } from '../jobs/derivation-samples.ts'
import { OWNER } from '../samples.ts'

const graphOf = (derivation = DIRECT): RequestWire['graph'] => ({
  ...{ v: 1, name: 'g' },
  derivations: [derivation],
  wanted: [derivation.name],
})
const PLAIN: RequestWire = {
  ...{ id: 'r-23456789abcd', user: 'ann', entry: { peerId: OWNER.peerId, name: 'laptop' } },
  ...{ graph: graphOf(), priority: 50, keepGoing: false, noWait: false, submittedAtWall: 1 },
}
/** Each has a field that is not in the proof's subject. */
const MEANINGS: readonly Partial<RequestWire>[] = [
  { replacesCached: true },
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
const forwardParsed = (request: RequestWire): RequestWire =>
  decodeObject(ParsedSubmission, encodeObject(ParsedSubmission, request), 'it')
/** Leaves out the bytes, and the keys without a value. */
const fieldsOf = (request: RequestWire): unknown =>
  JSON.parse(JSON.stringify({ ...request, submitted: undefined }))

test('signed request: it arrives whole in both forms', () => {
  for (const meaning of MEANINGS)
    for (const pass of [forward, forwardParsed]) {
      const request = { ...PLAIN, ...meaning }
      assert.deepEqual(fieldsOf(keepSignedFields(pass(request), sign(request))), request)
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

test('signed request: a field that a relay adds has no effect, and one that it drops is reported', () => {
  for (const meaning of MEANINGS)
    for (const pass of [forward, forwardParsed]) {
      const request = { ...PLAIN, ...meaning }
      assert.equal(signingDigestOfRequest(request), signingDigestOfRequest(PLAIN))
      for (const kept of [
        keepSignedFields(pass(request), sign(PLAIN)),
        keepSignedFields(pass(PLAIN), sign(request)),
      ])
        assert.deepEqual(fieldsOf(kept), { ...PLAIN, isReduced: true })
    }
})

test('signed request: a job whose required extension was dropped is refused', () => {
  const guarded = guardExtensions({ ...DIRECT, extensions: { required: { later: 1 } } })
  const request = { ...PLAIN, graph: graphOf(guarded) }
  assert.deepEqual(withGuardedFields(request), request)
  assert.throws(
    () => withGuardedFields(keepSignedFields({ ...request, replacesCached: true }, sign(request))),
    {
      code: 'MESH0210',
      message: 'hello needs an extension, and has passed through a node whose version has none',
    },
  )
})

test('signed request: a piece of a graph that has changed is refused', () => {
  const piece = { of: PLAIN.id, from: 0, total: 2, weight: 1 }
  assert.throws(
    () => keepSignedFields({ ...PLAIN, piece: { ...piece, total: 1 } }, sign({ ...PLAIN, piece })),
    {
      code: 'MESH0210',
      message: /^a piece of the graph "g" is not what its user has signed/,
    },
  )
})

test('signed request: a field of a later version passes two relays, and its signature holds', () => {
  const known = decodeCbor(submittedBytes(PLAIN), 'it')
  assert(typeof known === 'object')
  const bytes = encodeCbor({ ...known, later: [1, 2] })
  const request = { ...PLAIN, submitted: { bytes, hasUnknownFields: false } }
  const arrived = keepSignedFields(forward(forward(request)), sign(request))
  assert.deepEqual(arrived.submitted, { bytes, hasUnknownFields: true })
  assert.deepEqual(fieldsOf(arrived), PLAIN)
  assert.equal(forward(PLAIN).submitted?.hasUnknownFields, false)
})

test('signed request: a relay can let a part stand alone, but cannot make a request a part', () => {
  const part = forward({ ...PLAIN, partOf: 'r-23456789wxyz' })
  const alone = keepSignedFields(forward({ ...part, partOf: PLAIN.id }), sign(part))
  assert.deepEqual(fieldsOf(alone), { ...PLAIN, partOf: PLAIN.id })
  assert.deepEqual(fieldsOf(forward({ ...forward(PLAIN), partOf: PLAIN.id })), PLAIN)
})

test('signed request: a released client keeps its unsigned fields, but gets none of a later version', () => {
  const proof = prove({ subject: signingDigestOfRequest(PLAIN) })
  assert.deepEqual(
    MEANINGS.map((meaning) => keepSignedFields({ ...PLAIN, ...meaning }, proof).isReduced === true),
    [false, true, false, false, false, true, true],
  )
})
