/** Tests how a node applies CA statements, in any order and from any sender. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { TrustState, verifyJoinResponse } from '../../../src/wire/trust/trust-state.ts'
import type { CaStatement } from '../../../src/wire/trust/trust-fact.ts'
import { signerOf } from '../samples.ts'
import {
  CERTIFICATE,
  certify,
  DAY_MS,
  FIRST,
  HOUR_MS,
  MEMBER,
  NOW_MS,
  POLICY,
  REVOCATION,
  say,
  SECOND,
  SUCCESSION,
} from './samples.ts'

const THIRD = signerOf('third authority')
const SKEW_MS = 5 * 60_000
const OVERLAP_MS = 30 * DAY_MS

const first = say(SUCCESSION)
const second = say({ ...SUCCESSION, next: THIRD.peerId }, SECOND)

function bookOf(...said: readonly Uint8Array<ArrayBuffer>[]): TrustState {
  const trustState = new TrustState(FIRST.peerId)
  trustState.take(said)
  return trustState
}
const judge = (trustState: TrustState, bytes: Uint8Array, nowWallMs = NOW_MS) =>
  trustState.judge(bytes, MEMBER.peerId, nowWallMs)

test('trust state: key rotations lead to the newest CA key in any order', async () => {
  const facts = [first, second, say(REVOCATION, THIRD), say(POLICY, THIRD)]
  await fc.assert(
    fc.property(fc.shuffledSubarray(facts, { minLength: facts.length }), (shuffled) => {
      const trustState = bookOf(...shuffled)
      assert.equal(trustState.authority, THIRD.peerId)
      assert.deepEqual(trustState.successions, [first, second])
      assert.equal(trustState.revocations.length, 1)
      assert.equal(trustState.policy?.issuer, THIRD.peerId)
      assert.deepEqual(trustState.fingerprint, bookOf(...facts).fingerprint)
    }),
  )
})

test('trust state: a key rotation is accepted only once its predecessor is known', () => {
  const trustState = new TrustState(FIRST.peerId)
  assert.deepEqual(trustState.take([second]), [])
  assert.deepEqual(
    trustState.take([second, first]).map(({ bytes }) => bytes),
    [first, second],
  )
})

test('trust state: a repeated statement is not reported as new', () => {
  const trustState = new TrustState(FIRST.peerId)
  const facts = [say(REVOCATION), say(POLICY)]
  assert.equal(trustState.take(facts).length, 2)
  assert.deepEqual(trustState.take(facts), [])
})

test('trust state: statements from unknown keys, other meshes and replaced CA keys are ignored', () => {
  const trustState = bookOf(first)
  const stranger = signerOf('stranger')
  const facts = [
    say(REVOCATION, stranger),
    say({ ...REVOCATION, mesh: stranger.peerId }, SECOND),
    say(REVOCATION, FIRST),
    say({ ...SUCCESSION, next: stranger.peerId }, FIRST),
    say({ ...SUCCESSION, next: FIRST.peerId }, SECOND),
    new Uint8Array([1, 2, 3]),
  ]
  assert.deepEqual(trustState.take(facts), [])
  assert.equal(trustState.authority, SECOND.peerId)
})

test('trust state: a forged signature aborts the batch, and irrelevant statements are not verified', () => {
  const forged = (fact: CaStatement): Uint8Array<ArrayBuffer> => {
    const bytes = say(fact)
    bytes[bytes.length - 1] = (bytes.at(-1) ?? 0) ^ 1
    return bytes
  }
  const other = forged({ ...REVOCATION, holder: SECOND.peerId })
  for (const lie of [other, forged(SUCCESSION), forged(POLICY)])
    assert.deepEqual(bookOf().take([lie, say(REVOCATION)]), [])
  const late = forged({ ...REVOCATION, sinceWallMs: NOW_MS })
  const trustState = bookOf(say(REVOCATION))
  assert.equal(
    trustState.take([late, forged({ ...POLICY, mesh: SECOND.peerId }), say(POLICY)]).length,
    1,
  )
  assert.deepEqual([trustState.policy, trustState.revocations], [POLICY, [REVOCATION]])
})

test('trust state: a revocation survives a CA key rotation', () => {
  const trustState = bookOf(say(REVOCATION))
  trustState.take([first])
  assert.throws(() => judge(trustState, certify({}, SECOND)), { code: 'MESH0113' })
  // The revocation is forwarded again only once the new key has signed it.
  assert.deepEqual(trustState.facts, [first])
  const anew = say(REVOCATION, SECOND)
  assert.equal(trustState.take([anew]).length, 1)
  assert.deepEqual(trustState.facts, [first, anew])
})

test('trust state: the stored statements restore the same state at every stage of a key rotation', () => {
  const other = { ...REVOCATION, holder: SECOND.peerId }
  const facts = [say(REVOCATION), say(other), say(POLICY), first, say(REVOCATION, SECOND), second]
  for (let count = 0; count <= facts.length; count++) {
    const trustState = new TrustState(FIRST.peerId)
    for (const fact of facts.slice(0, count)) trustState.take([fact])
    const again = new TrustState(FIRST.peerId)
    for (const fact of trustState.kept) again.take([fact])
    const seen = ({ authority, policy, revocations, fingerprint }: TrustState) => ({
      authority,
      policy,
      fingerprint,
      revocations: new Set(revocations),
    })
    assert.deepEqual(seen(again), seen(trustState))
    assert.deepEqual(again.facts, trustState.facts)
  }
})

test('trust state: of two revocations of a member, the one with the earlier start wins', () => {
  const earlier = say({ ...REVOCATION, sinceWallMs: 0 })
  for (const facts of [
    [say(REVOCATION), earlier],
    [earlier, say(REVOCATION)],
  ]) {
    const trustState = bookOf(...facts)
    assert.equal(trustState.revocationOf(MEMBER.peerId)?.sinceWallMs, 0)
    assert.deepEqual(trustState.facts, [earlier])
  }
})

test('trust state: the error says who revoked a member, when and why', () => {
  assert.throws(() => judge(bookOf(say(REVOCATION)), certify()), {
    code: 'MESH0113',
    message: 'arm-1 was revoked by ann on 2023-11-14 22:13 UTC ("stolen")',
    hints: ['to let the machine in again: mesh-node join --new-key TOKEN'],
  })
})

test('trust state: only the newest policy applies and is forwarded', () => {
  const newer = say({ ...POLICY, agree: 3, atWallMs: NOW_MS + 1 })
  for (const facts of [
    [say(POLICY), newer],
    [newer, say(POLICY)],
  ]) {
    const trustState = bookOf(...facts)
    assert.equal(trustState.policy?.agree, 3)
    assert.deepEqual(trustState.facts, [newer])
  }
})

test('trust state: certificates of a replaced CA key are valid until the overlap period ends', () => {
  const trustState = bookOf(first)
  const old = certify({ notAfterWallMs: NOW_MS + 10 * OVERLAP_MS })
  const endMs = NOW_MS + OVERLAP_MS + SKEW_MS
  assert.deepEqual(judge(trustState, old, endMs).name, 'arm-1')
  assert.throws(() => judge(trustState, old, endMs + 1), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 is from a CA key that does not sign for this mesh any more',
  })
  assert.throws(() => judge(trustState, certify({}, THIRD)), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 is from a CA key that does not sign for this mesh',
  })
})

test('trust state: certificate validity allows five minutes of clock skew', () => {
  const trustState = bookOf()
  const certificate = certify()
  const { notBeforeWallMs, notAfterWallMs } = CERTIFICATE
  for (const nowMs of [notBeforeWallMs - SKEW_MS, notAfterWallMs + SKEW_MS])
    assert.deepEqual(judge(trustState, certificate, nowMs), CERTIFICATE)
  assert.throws(() => judge(trustState, certificate, notBeforeWallMs - HOUR_MS), {
    code: 'MESH0122',
    message: 'the certificate of arm-1 begins in 1h00m: one of the clocks is wrong',
  })
  assert.throws(() => judge(trustState, certificate, notAfterWallMs + 2 * DAY_MS), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 ended 2d00h ago, at 2023-12-14T22:13:20.000Z',
  })
})

test('trust state: a certificate is valid only for its holder and its mesh', () => {
  const trustState = bookOf()
  assert.throws(() => trustState.judge(certify(), SECOND.peerId, NOW_MS), {
    code: 'MESH0210',
    message: `the certificate of ${MEMBER.peerId} is shown by ${SECOND.peerId}`,
  })
  assert.throws(() => judge(trustState, certify({ mesh: SECOND.peerId }, SECOND)), {
    code: 'MESH0112',
    message: /^arm-1 belongs to the mesh \w{4}-\w{4}, this is \w{4}-\w{4}$/,
  })
})

test('trust state: at the revocation limit, new revocations are dropped but key rotations still apply', () => {
  const trustState = new TrustState(FIRST.peerId)
  // Well-formed ids suffice, because their keys are never used.
  const revoke = (n: number) =>
    say({ ...REVOCATION, holder: `12D3KooW${String(n).replaceAll('0', 'a').padStart(44, 'z')}` })
  const facts = Array.from({ length: 10_001 }, (_, n) => revoke(n))
  assert.equal(trustState.take(facts).length, 10_000)
  assert.deepEqual(trustState.take(facts), [])
  assert.equal(trustState.take([first]).length, 1)
  assert.equal(trustState.authority, SECOND.peerId)
  assert.equal(trustState.revocations.length, 10_000)
})

test('trust state: a new member verifies its certificate with the key rotations that it received', () => {
  const certificate = certify({}, SECOND)
  const { trustState, says } = verifyJoinResponse(
    { certificate, successions: [first] },
    MEMBER.peerId,
    NOW_MS,
  )
  assert.deepEqual(
    [trustState.mesh, trustState.authority, says.name],
    [FIRST.peerId, SECOND.peerId, 'arm-1'],
  )
  assert.throws(() => verifyJoinResponse({ certificate, successions: [] }, MEMBER.peerId, NOW_MS), {
    code: 'MESH0114',
  })
})
