/** Tests how a node applies CA statements, in any order and from any sender. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import fc from 'fast-check'
import { TrustStore, verifyJoinResponse } from '../../../src/wire/trust/trust-store.ts'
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

function bookOf(...said: readonly Uint8Array<ArrayBuffer>[]): TrustStore {
  const trustStore = new TrustStore(FIRST.peerId)
  trustStore.take(said)
  return trustStore
}
const judge = (trustStore: TrustStore, bytes: Uint8Array, nowWallMs = NOW_MS) =>
  trustStore.judge(bytes, MEMBER.peerId, nowWallMs)

test('trust-store: key rotations lead to the newest CA key in any order', () => {
  const facts = [first, second, say(REVOCATION, THIRD), say(POLICY, THIRD)]
  fc.assert(
    fc.property(fc.shuffledSubarray(facts, { minLength: facts.length }), (shuffled) => {
      const trustStore = bookOf(...shuffled)
      assert.equal(trustStore.authority, THIRD.peerId)
      assert.deepEqual(trustStore.successions, [first, second])
      assert.equal(trustStore.revocations.length, 1)
      assert.equal(trustStore.policy?.issuer, THIRD.peerId)
      assert.deepEqual(trustStore.fingerprint, bookOf(...facts).fingerprint)
    }),
  )
})

test('trust-store: a key rotation is accepted only once its predecessor is known', () => {
  const trustStore = new TrustStore(FIRST.peerId)
  assert.deepEqual(trustStore.take([second]), [])
  assert.deepEqual(
    trustStore.take([second, first]).map(({ bytes }) => bytes),
    [first, second],
  )
})

test('trust-store: a repeated statement is not reported as new', () => {
  const trustStore = new TrustStore(FIRST.peerId)
  const facts = [say(REVOCATION), say(POLICY)]
  assert.equal(trustStore.take(facts).length, 2)
  assert.deepEqual(trustStore.take(facts), [])
})

test('trust-store: statements from unknown keys, other meshes and replaced CA keys are ignored', () => {
  const trustStore = bookOf(first)
  const stranger = signerOf('stranger')
  const facts = [
    say(REVOCATION, stranger),
    say({ ...REVOCATION, mesh: stranger.peerId }, SECOND),
    say(REVOCATION, FIRST),
    say({ ...SUCCESSION, next: stranger.peerId }, FIRST),
    say({ ...SUCCESSION, next: FIRST.peerId }, SECOND),
    new Uint8Array([1, 2, 3]),
  ]
  assert.deepEqual(trustStore.take(facts), [])
  assert.equal(trustStore.authority, SECOND.peerId)
})

test('trust-store: a forged signature aborts the batch, and irrelevant statements are not verified', () => {
  const forged = (fact: CaStatement): Uint8Array<ArrayBuffer> => {
    const bytes = say(fact)
    bytes[bytes.length - 1] = (bytes.at(-1) ?? 0) ^ 1
    return bytes
  }
  const other = forged({ ...REVOCATION, holder: SECOND.peerId })
  for (const lie of [other, forged(SUCCESSION), forged(POLICY)])
    assert.deepEqual(bookOf().take([lie, say(REVOCATION)]), [])
  const late = forged({ ...REVOCATION, sinceWallMs: NOW_MS })
  const trustStore = bookOf(say(REVOCATION))
  assert.equal(
    trustStore.take([late, forged({ ...POLICY, mesh: SECOND.peerId }), say(POLICY)]).length,
    1,
  )
  assert.deepEqual([trustStore.policy, trustStore.revocations], [POLICY, [REVOCATION]])
})

test('trust-store: a revocation survives a CA key rotation', () => {
  const trustStore = bookOf(say(REVOCATION))
  trustStore.take([first])
  assert.throws(() => judge(trustStore, certify({}, SECOND)), { code: 'MESH0113' })
  // The revocation is forwarded again only once the new key has signed it.
  assert.deepEqual(trustStore.facts, [first])
  const anew = say(REVOCATION, SECOND)
  assert.equal(trustStore.take([anew]).length, 1)
  assert.deepEqual(trustStore.facts, [first, anew])
})

test('trust-store: the stored statements restore the same state at every stage of a key rotation', () => {
  const other = { ...REVOCATION, holder: SECOND.peerId }
  const facts = [say(REVOCATION), say(other), say(POLICY), first, say(REVOCATION, SECOND), second]
  for (let count = 0; count <= facts.length; count++) {
    const trustStore = new TrustStore(FIRST.peerId)
    for (const fact of facts.slice(0, count)) trustStore.take([fact])
    const again = new TrustStore(FIRST.peerId)
    for (const fact of trustStore.kept) again.take([fact])
    const seen = ({ authority, policy, revocations, fingerprint }: TrustStore) => ({
      authority,
      policy,
      fingerprint,
      revocations: new Set(revocations),
    })
    assert.deepEqual(seen(again), seen(trustStore))
    assert.deepEqual(again.facts, trustStore.facts)
  }
})

test('trust-store: of two revocations of a member, the one with the earlier start wins', () => {
  const earlier = say({ ...REVOCATION, sinceWallMs: 0 })
  for (const facts of [
    [say(REVOCATION), earlier],
    [earlier, say(REVOCATION)],
  ]) {
    const trustStore = bookOf(...facts)
    assert.equal(trustStore.revocationOf(MEMBER.peerId)?.sinceWallMs, 0)
    assert.deepEqual(trustStore.facts, [earlier])
  }
})

test('trust-store: the error says who revoked a member, when and why', () => {
  assert.throws(() => judge(bookOf(say(REVOCATION)), certify()), {
    code: 'MESH0113',
    message: 'arm-1 was revoked by ann on 2023-11-14 22:13 UTC ("stolen")',
    hints: ['to let the machine in again: mesh-node join --new-key TOKEN'],
  })
})

test('trust-store: only the newest policy applies and is forwarded', () => {
  const newer = say({ ...POLICY, agree: 3, atWallMs: NOW_MS + 1 })
  for (const facts of [
    [say(POLICY), newer],
    [newer, say(POLICY)],
  ]) {
    const trustStore = bookOf(...facts)
    assert.equal(trustStore.policy?.agree, 3)
    assert.deepEqual(trustStore.facts, [newer])
  }
})

test('trust-store: certificates of a replaced CA key are valid until the overlap period ends', () => {
  const trustStore = bookOf(first)
  const old = certify({ notAfterWallMs: NOW_MS + 10 * OVERLAP_MS })
  const endMs = NOW_MS + OVERLAP_MS + SKEW_MS
  assert.deepEqual(judge(trustStore, old, endMs).name, 'arm-1')
  assert.throws(() => judge(trustStore, old, endMs + 1), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 is from a CA key that does not sign for this mesh any more',
  })
  assert.throws(() => judge(trustStore, certify({}, THIRD)), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 is from a CA key that does not sign for this mesh',
  })
})

test('trust-store: certificate validity allows five minutes of clock skew', () => {
  const trustStore = bookOf()
  const certificate = certify()
  const { notBeforeWallMs, notAfterWallMs } = CERTIFICATE
  for (const nowMs of [notBeforeWallMs - SKEW_MS, notAfterWallMs + SKEW_MS])
    assert.deepEqual(judge(trustStore, certificate, nowMs), CERTIFICATE)
  assert.throws(() => judge(trustStore, certificate, notBeforeWallMs - HOUR_MS), {
    code: 'MESH0122',
    message: 'the certificate of arm-1 begins in 1h00m: one of the clocks is wrong',
  })
  assert.throws(() => judge(trustStore, certificate, notAfterWallMs + 2 * DAY_MS), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 ended 2d00h ago, at 2023-12-14T22:13:20.000Z',
  })
})

test('trust-store: a certificate is valid only for its holder and its mesh', () => {
  const trustStore = bookOf()
  assert.throws(() => trustStore.judge(certify(), SECOND.peerId, NOW_MS), {
    code: 'MESH0210',
    message: `the certificate of ${MEMBER.peerId} is shown by ${SECOND.peerId}`,
  })
  assert.throws(() => judge(trustStore, certify({ mesh: SECOND.peerId }, SECOND)), {
    code: 'MESH0112',
    message: /^arm-1 belongs to the mesh \w{4}-\w{4}, this is \w{4}-\w{4}$/,
  })
})

test('trust-store: at the revocation limit, new revocations are dropped but key rotations still apply @slow', () => {
  const trustStore = new TrustStore(FIRST.peerId)
  // Well-formed ids suffice, because their keys are never used.
  const revoke = (n: number) =>
    say({ ...REVOCATION, holder: `12D3KooW${String(n).replaceAll('0', 'a').padStart(44, 'z')}` })
  const facts = Array.from({ length: 10_001 }, (_, n) => revoke(n))
  assert.equal(trustStore.take(facts).length, 10_000)
  assert.deepEqual(trustStore.take(facts), [])
  assert.equal(trustStore.take([first]).length, 1)
  assert.equal(trustStore.authority, SECOND.peerId)
  assert.equal(trustStore.revocations.length, 10_000)
})

test('trust-store: a new member verifies its certificate with the key rotations that it received', () => {
  const certificate = certify({}, SECOND)
  const { trustStore, says } = verifyJoinResponse(
    { certificate, successions: [first] },
    MEMBER.peerId,
    NOW_MS,
  )
  assert.deepEqual(
    [trustStore.mesh, trustStore.authority, says.name],
    [FIRST.peerId, SECOND.peerId, 'arm-1'],
  )
  assert.throws(() => verifyJoinResponse({ certificate, successions: [] }, MEMBER.peerId, NOW_MS), {
    code: 'MESH0114',
  })
})
