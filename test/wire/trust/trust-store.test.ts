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
  const book = new TrustStore(FIRST.peerId)
  book.take(said)
  return book
}
const judge = (book: TrustStore, bytes: Uint8Array, nowWallMs = NOW_MS) =>
  book.judge(bytes, MEMBER.peerId, nowWallMs)

test('trust-store: key rotations lead to the newest CA key in any order', () => {
  const facts = [first, second, say(REVOCATION, THIRD), say(POLICY, THIRD)]
  fc.assert(
    fc.property(fc.shuffledSubarray(facts, { minLength: facts.length }), (shuffled) => {
      const book = bookOf(...shuffled)
      assert.equal(book.authority, THIRD.peerId)
      assert.deepEqual(book.successions, [first, second])
      assert.equal(book.revocations.length, 1)
      assert.equal(book.policy?.issuer, THIRD.peerId)
      assert.deepEqual(book.fingerprint, bookOf(...facts).fingerprint)
    }),
  )
})

test('trust-store: a key rotation is accepted only once its predecessor is known', () => {
  const book = new TrustStore(FIRST.peerId)
  assert.deepEqual(book.take([second]), [])
  assert.deepEqual(
    book.take([second, first]).map(({ bytes }) => bytes),
    [first, second],
  )
})

test('trust-store: a repeated statement is not reported as new', () => {
  const book = new TrustStore(FIRST.peerId)
  const facts = [say(REVOCATION), say(POLICY)]
  assert.equal(book.take(facts).length, 2)
  assert.deepEqual(book.take(facts), [])
})

test('trust-store: statements from unknown keys, other meshes and replaced CA keys are ignored', () => {
  const book = bookOf(first)
  const stranger = signerOf('stranger')
  const facts = [
    say(REVOCATION, stranger),
    say({ ...REVOCATION, mesh: stranger.peerId }, SECOND),
    say(REVOCATION, FIRST),
    say({ ...SUCCESSION, next: stranger.peerId }, FIRST),
    say({ ...SUCCESSION, next: FIRST.peerId }, SECOND),
    new Uint8Array([1, 2, 3]),
  ]
  assert.deepEqual(book.take(facts), [])
  assert.equal(book.authority, SECOND.peerId)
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
  const book = bookOf(say(REVOCATION))
  assert.equal(book.take([late, forged({ ...POLICY, mesh: SECOND.peerId }), say(POLICY)]).length, 1)
  assert.deepEqual([book.policy, book.revocations], [POLICY, [REVOCATION]])
})

test('trust-store: a revocation survives a CA key rotation', () => {
  const book = bookOf(say(REVOCATION))
  book.take([first])
  assert.throws(() => judge(book, certify({}, SECOND)), { code: 'MESH0113' })
  // The revocation is forwarded again only once the new key has signed it.
  assert.deepEqual(book.facts, [first])
  const anew = say(REVOCATION, SECOND)
  assert.equal(book.take([anew]).length, 1)
  assert.deepEqual(book.facts, [first, anew])
})

test('trust-store: the stored statements restore the same state at every stage of a key rotation', () => {
  const other = { ...REVOCATION, holder: SECOND.peerId }
  const facts = [say(REVOCATION), say(other), say(POLICY), first, say(REVOCATION, SECOND), second]
  for (let count = 0; count <= facts.length; count++) {
    const book = new TrustStore(FIRST.peerId)
    for (const fact of facts.slice(0, count)) book.take([fact])
    const again = new TrustStore(FIRST.peerId)
    for (const fact of book.kept) again.take([fact])
    const seen = ({ authority, policy, revocations, fingerprint }: TrustStore) => ({
      authority,
      policy,
      fingerprint,
      revocations: new Set(revocations),
    })
    assert.deepEqual(seen(again), seen(book))
    assert.deepEqual(again.facts, book.facts)
  }
})

test('trust-store: of two revocations of a member, the one with the earlier start wins', () => {
  const earlier = say({ ...REVOCATION, sinceWallMs: 0 })
  for (const facts of [
    [say(REVOCATION), earlier],
    [earlier, say(REVOCATION)],
  ]) {
    const book = bookOf(...facts)
    assert.equal(book.revocationOf(MEMBER.peerId)?.sinceWallMs, 0)
    assert.deepEqual(book.facts, [earlier])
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
    const book = bookOf(...facts)
    assert.equal(book.policy?.agree, 3)
    assert.deepEqual(book.facts, [newer])
  }
})

test('trust-store: certificates of a replaced CA key are valid until the overlap period ends', () => {
  const book = bookOf(first)
  const old = certify({ notAfterWallMs: NOW_MS + 10 * OVERLAP_MS })
  const endMs = NOW_MS + OVERLAP_MS + SKEW_MS
  assert.deepEqual(judge(book, old, endMs).name, 'arm-1')
  assert.throws(() => judge(book, old, endMs + 1), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 is from a CA key that does not sign for this mesh any more',
  })
  assert.throws(() => judge(book, certify({}, THIRD)), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 is from a CA key that does not sign for this mesh',
  })
})

test('trust-store: certificate validity allows five minutes of clock skew', () => {
  const book = bookOf()
  const certificate = certify()
  const { notBeforeWallMs, notAfterWallMs } = CERTIFICATE
  for (const nowMs of [notBeforeWallMs - SKEW_MS, notAfterWallMs + SKEW_MS])
    assert.deepEqual(judge(book, certificate, nowMs), CERTIFICATE)
  assert.throws(() => judge(book, certificate, notBeforeWallMs - HOUR_MS), {
    code: 'MESH0122',
    message: 'the certificate of arm-1 begins in 1h00m: one of the clocks is wrong',
  })
  assert.throws(() => judge(book, certificate, notAfterWallMs + 2 * DAY_MS), {
    code: 'MESH0114',
    message: 'the certificate of arm-1 ended 2d00h ago, at 2023-12-14T22:13:20.000Z',
  })
})

test('trust-store: a certificate is valid only for its holder and its mesh', () => {
  const book = bookOf()
  assert.throws(() => book.judge(certify(), SECOND.peerId, NOW_MS), {
    code: 'MESH0210',
    message: `the certificate of ${MEMBER.peerId} is shown by ${SECOND.peerId}`,
  })
  assert.throws(() => judge(book, certify({ mesh: SECOND.peerId }, SECOND)), {
    code: 'MESH0112',
    message: /^arm-1 belongs to the mesh \w{4}-\w{4}, this is \w{4}-\w{4}$/,
  })
})

test('trust-store: at the revocation limit, new revocations are dropped but key rotations still apply', () => {
  const book = new TrustStore(FIRST.peerId)
  // Well-formed ids suffice, because their keys are never used.
  const revoke = (n: number) =>
    say({ ...REVOCATION, holder: `12D3KooW${String(n).replaceAll('0', 'a').padStart(44, 'z')}` })
  const facts = Array.from({ length: 10_001 }, (_, n) => revoke(n))
  assert.equal(book.take(facts).length, 10_000)
  assert.deepEqual(book.take(facts), [])
  assert.equal(book.take([first]).length, 1)
  assert.equal(book.authority, SECOND.peerId)
  assert.equal(book.revocations.length, 10_000)
})

test('trust-store: a new member verifies its certificate with the key rotations that it received', () => {
  const certificate = certify({}, SECOND)
  const { book, says } = verifyJoinResponse(
    { certificate, successions: [first] },
    MEMBER.peerId,
    NOW_MS,
  )
  assert.deepEqual([book.mesh, book.authority, says.name], [FIRST.peerId, SECOND.peerId, 'arm-1'])
  assert.throws(() => verifyJoinResponse({ certificate, successions: [] }, MEMBER.peerId, NOW_MS), {
    code: 'MESH0114',
  })
})
