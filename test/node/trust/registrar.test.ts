/** Tests of the registrar, which issues certificates for join tokens, and of its rejection messages. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import type { MemberRegistry } from '../../../src/node/trust/member-registry.ts'
import { Registrar } from '../../../src/node/trust/registrar.ts'
import { verifyCertificateSignature } from '../../../src/wire/trust/certificate.ts'
import type { StoredMember, StoredToken } from '../../../src/wire/api/members.ts'
import { verifyJoinResponse, TrustState } from '../../../src/wire/trust/trust-state.ts'
import { StepClock } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import {
  certify,
  DAY_MS,
  FIRST,
  HOUR_MS,
  MEMBER,
  REVOCATION,
  say,
} from '../../wire/trust/samples.ts'
import { log } from './meshes.ts'
import { signRenewalProof } from '../../../src/wire/trust/renewal-proof.ts'

const CERTIFICATE_MS = 30 * DAY_MS
const OTHER = signerOf('other')

/** A register in memory. */
class SmallRegister implements MemberRegistry {
  readonly tokens = new Map<string, StoredToken>()
  readonly members = new Map<string, StoredMember>()

  async put(change: Parameters<MemberRegistry['put']>[0]): Promise<void> {
    const { tokens = [], members = [], removedTokens = [], removedMembers = [] } = change
    for (const token of tokens) this.tokens.set(token.id, token)
    for (const member of members) this.members.set(member.holder, member)
    for (const id of removedTokens) this.tokens.delete(id)
    for (const holder of removedMembers) this.members.delete(holder)
  }
  async [Symbol.asyncDispose](): Promise<void> {}
}

class Desk {
  readonly clock = new StepClock()
  readonly register = new SmallRegister()
  readonly trustState = new TrustState(FIRST.peerId)
  readonly registrar = new Registrar(
    {
      clock: this.clock,
      random: systemRandom(),
      log,
      register: this.register,
      trustState: this.trustState,
      authority: () => ({ mesh: FIRST.peerId, signer: FIRST, successions: [] }),
      proclaim: async (facts) => void this.trustState.take(facts),
    },
    { certificateMs: CERTIFICATE_MS, selfName: () => 'root' },
  )

  async token(uses = 1, by = 'ann') {
    const order = {
      roles: ['store', 'worker'] as const,
      tags: ['b', 'a', 'b'],
      ttlMs: DAY_MS,
      uses,
    }
    const { token, secret } = await this.registrar.createToken(
      { ...order, roles: [...order.roles] },
      by,
    )
    return { ...token, secret: new Uint8Array(secret) }
  }
  async join(
    { secret }: { readonly secret: Uint8Array<ArrayBuffer> },
    holder = MEMBER.peerId,
    name = 'w1',
  ) {
    const { joined, isNew } = await this.registrar.join({ secret, name }, holder)
    return { joined, isNew, says: verifyCertificateSignature(joined.certificate) }
  }
}
const refused = (message: string) => ({
  code: 'MESH0111',
  message,
  hints: ['ask for a new one: mesh token create'],
})

test("registrar: joining issues a certificate with the token's roles and tags and the standard lifetime", async () => {
  const desk = new Desk()
  const token = await desk.token()
  const { joined, isNew, says } = await desk.join(token)
  assert(isNew)
  assert.equal(joined.root, 'root')
  assert.deepEqual(verifyJoinResponse(joined, MEMBER.peerId, desk.clock.wallMs()).says, says)
  assert.deepEqual([says.name, says.roles, says.tags], ['w1', ['worker', 'store'], ['a', 'b']])
  assert.equal(says.notAfterWallMs, desk.clock.wallMs() + CERTIFICATE_MS)
  assert.deepEqual(
    desk.registrar.members.map(({ name, holder }) => [name, holder]),
    [['w1', MEMBER.peerId]],
  )
})

test('registrar: the secret of a token is not kept', async () => {
  const desk = new Desk()
  const { secret, ...token } = await desk.token()
  const kept = JSON.stringify([...desk.register.tokens.values()])
  assert(kept.includes(token.id))
  for (const encoding of ['hex', 'base64', 'latin1'] as const)
    assert(!kept.includes(Buffer.from(secret).toString(encoding)), encoding)
})

test('registrar: joining again with the same key returns the same certificate', async () => {
  const desk = new Desk()
  const token = await desk.token()
  const first = await desk.join(token)
  const second = await desk.join(token)
  assert(!second.isNew)
  assert.deepEqual(second.joined, first.joined)
  // An ageing certificate is renewed instead.
  desk.clock.step(CERTIFICATE_MS / 2)
  desk.register.tokens.set(token.id, { ...only(desk), notAfterWallMs: desk.clock.wallMs() + 1 })
  const third = await desk.join(token)
  assert(third.isNew)
  assert.equal(third.says.notAfterWallMs, desk.clock.wallMs() + CERTIFICATE_MS)
  assert.deepEqual([only(desk).useCount, desk.registrar.members.length], [1, 1])
})

function only({ registrar }: Desk): StoredToken {
  const [token, ...others] = registrar.tokens
  assert(token !== undefined && others.length === 0)
  return token
}

test('registrar: a used-up, expired, revoked or unknown token is rejected with the reason', async () => {
  const desk = new Desk()
  const token = await desk.token()
  await desk.join(token)
  await assert.rejects(
    desk.join(token, OTHER.peerId),
    refused('this join token was used by "w1" on 2023-11-14 22:13 UTC (single use)'),
  )
  const twice = await desk.token(2)
  await desk.join(twice)
  await desk.join(twice, OTHER.peerId, 'w2')
  await assert.rejects(
    desk.join(twice, FIRST.peerId),
    refused('this join token was used by "w2" on 2023-11-14 22:13 UTC (good for 2 uses)'),
  )
  const old = await desk.token()
  desk.clock.step(DAY_MS + 2 * HOUR_MS)
  await assert.rejects(
    desk.join(old, OTHER.peerId),
    refused('this join token expired 2h00m ago (made 2023-11-14 22:13 UTC, for 1d00h)'),
  )
  const taken = await desk.token()
  await desk.registrar.revokeToken(taken.id, 'ben')
  await assert.rejects(desk.join(taken), refused('this join token was revoked by ben'))
  await assert.rejects(desk.join({ secret: new Uint8Array(16) }), {
    code: 'MESH0111',
    message: 'this mesh knows no such join token',
  })
})

test("registrar: concurrent joins respect the token's use limit", async () => {
  const desk = new Desk()
  const token = await desk.token(3)
  const joiners = Array.from({ length: 10 }, (_, n) => signerOf(`joiner ${n}`).peerId)
  const ended = await Promise.allSettled(joiners.map((holder) => desk.join(token, holder)))
  assert.equal(ended.filter(({ status }) => status === 'fulfilled').length, 3)
  assert.deepEqual(
    desk.registrar.members.map(({ name }) => name),
    ['w1', 'w1-2', 'w1-3'],
  )
})

test('registrar: a duplicate name gets a numeric suffix, even at the maximum length', async () => {
  const desk = new Desk()
  const token = await desk.token(3)
  const long = 'n'.repeat(63)
  assert.equal((await desk.join(token, MEMBER.peerId, long)).says.name, long)
  assert.equal((await desk.join(token, OTHER.peerId, long)).says.name, `${'n'.repeat(55)}-2`)
  await desk.registrar.ownCertificate(FIRST.peerId)
  assert.equal((await desk.join(token, signerOf('third').peerId, 'root')).says.name, 'root-2')
})

test('registrar: a key keeps its name, so two members never hold certificates with the same name', async () => {
  const desk = new Desk()
  const token = await desk.token(2)
  assert.equal((await desk.join(token, MEMBER.peerId, 'ann')).says.name, 'ann')
  assert.equal((await desk.join(token, MEMBER.peerId, 'x')).says.name, 'ann')
  const other = await desk.token()
  assert.equal((await desk.join(other, MEMBER.peerId, 'x')).says.name, 'ann')
  assert.equal((await desk.join(token, OTHER.peerId, 'ann')).says.name, 'ann-2')
})

test('registrar: a revoked key cannot join, but a new key can', async () => {
  const desk = new Desk()
  const token = await desk.token(2)
  desk.trustState.take([say(REVOCATION)])
  await assert.rejects(desk.join(token), {
    code: 'MESH0113',
    message: 'the key of arm-1 was revoked',
    hints: ['take a new key for the machine: mesh-node join --new-key TOKEN'],
  })
  assert((await desk.join(token, OTHER.peerId)).isNew)
})

test('registrar: revoking a member revokes the tokens that it used or created', async () => {
  const desk = new Desk()
  const joinedBy = await desk.token(2)
  await desk.join(joinedBy, MEMBER.peerId, 'bob')
  const made = [await desk.token(1, 'bob'), await desk.token(1, 'bob/local')]
  const others = [await desk.token(), await desk.token(1, 'bobby')]
  const order = { reason: '', sinceWallMs: 0, by: 'ann' }
  await desk.registrar.revoke(desk.registrar.find('bob'), order)
  for (const token of [joinedBy, ...made])
    await assert.rejects(
      desk.join(token, OTHER.peerId),
      refused('this join token was revoked by ann'),
    )
  // A token that was created during the revocation, or missed because of a crash.
  const late = await desk.token(1, 'bob')
  await desk.registrar.revoke(desk.registrar.find('bob'), { ...order, by: 'ben' })
  await assert.rejects(desk.join(late), { code: 'MESH0113' })
  await assert.rejects(desk.join(late, OTHER.peerId), refused('this join token was revoked by ben'))
  for (const token of others) assert((await desk.join(token, OTHER.peerId)).isNew)
})

test('registrar: renewal uses the registered member data, and rejects an expired certificate', async () => {
  const desk = new Desk()
  const { joined } = await desk.join(await desk.token())
  desk.clock.step(CERTIFICATE_MS)
  const renewed = verifyCertificateSignature(
    await desk.registrar.renew(joined.certificate, MEMBER.peerId),
  )
  assert.equal(renewed.notAfterWallMs, desk.clock.wallMs() + CERTIFICATE_MS)
  // Simulates the loss of the root's disk.
  desk.register.members.clear()
  const again = verifyCertificateSignature(
    await desk.registrar.renew(joined.certificate, MEMBER.peerId),
  )
  assert.deepEqual([again.name, again.roles], ['w1', ['worker', 'store']])
  await assert.rejects(desk.registrar.renew(joined.certificate, OTHER.peerId), { code: 'MESH0210' })
  desk.clock.step(HOUR_MS)
  await assert.rejects(desk.registrar.renew(joined.certificate, MEMBER.peerId), {
    code: 'MESH0114',
  })
})

test('registrar: tokens are found by id prefix, and members by name or id prefix', async () => {
  const desk = new Desk()
  const token = await desk.token()
  await desk.join(token)
  for (const text of [token.id, token.id.slice(0, 5), token.id.slice(2, 6)])
    assert.equal((await desk.registrar.revokeToken(text, 'ann')).id, token.id)
  await assert.rejects(desk.registrar.revokeToken('t-nothing', 'ann'), {
    code: 'MESH0601',
    message: 'there is no join token "t-nothing"',
  })
  assert.equal(desk.registrar.find('w1').holder, MEMBER.peerId)
  assert.equal(desk.registrar.find(MEMBER.peerId.slice(0, 16)).name, 'w1')
  assert.throws(() => desk.registrar.find('w'), {
    code: 'MESH0601',
    message: 'no member is called "w"',
  })
})

test('registrar: at 10,000 tokens, the oldest unusable token is evicted', async () => {
  const desk = new Desk()
  const first = await desk.token()
  const stored = only(desk)
  const used = await desk.token()
  await desk.join(used)
  for (let n = 2; n < 10_000; n++) desk.register.tokens.set(`t-${n}`, { ...stored, id: `t-${n}` })
  const next = await desk.token()
  assert.deepEqual(
    [first, used, next].map(({ id }) => desk.register.tokens.has(id)),
    [true, false, true],
  )
  await assert.rejects(desk.token(), {
    code: 'MESH0211',
    message: '10000 join tokens are in force, and that is the limit',
  })
})

test('registrar: a member whose certificate expired long ago is removed when another node joins', async () => {
  const desk = new Desk()
  await desk.join(await desk.token())
  desk.clock.step(CERTIFICATE_MS + 400 * DAY_MS)
  await desk.join(await desk.token(), OTHER.peerId, 'w2')
  assert.equal(desk.registrar.members.length, 2)
  desk.clock.step(1)
  await desk.join(await desk.token(), FIRST.peerId, 'w3')
  const names = () => desk.registrar.members.map(({ name }) => name)
  assert.deepEqual(names(), ['w2', 'w3'])
  // A long-expired member that is itself rejoining is kept.
  desk.clock.step(CERTIFICATE_MS + 400 * DAY_MS + 1)
  await desk.join(await desk.token(), OTHER.peerId)
  assert.deepEqual(names(), ['w2'])
})

test('registrar: an unregistered member with a certificate keeps its name, even if the root has the same name', async () => {
  const desk = new Desk()
  await desk.registrar.ownCertificate(OTHER.peerId)
  const bytes = certify({ name: 'root' })
  await desk.registrar.meet(verifyCertificateSignature(bytes), bytes)
  assert.equal(desk.register.members.get(MEMBER.peerId)?.name, 'root')
  await desk.registrar.ownCertificate(OTHER.peerId)
  assert.throws(() => desk.registrar.find('root'), { code: 'MESH0602' })
  assert.equal(desk.registrar.find(MEMBER.peerId).holder, MEMBER.peerId)
})

test('registrar: the name of a revoked member can be reused once the member is forgotten', async () => {
  const desk = new Desk()
  const token = await desk.token(4)
  await desk.join(token)
  await desk.registrar.forget(({ name }) => name === 'w1')
  assert.equal(desk.registrar.find('w1').holder, MEMBER.peerId, 'it is a member still')
  const order = { reason: '', sinceWallMs: 0, by: 'ann' }
  await desk.registrar.revoke(desk.registrar.find('w1'), order)
  await desk.registrar.forget(({ name }) => name === 'w1')
  const { says } = await desk.join(await desk.token(), OTHER.peerId)
  assert.equal(says.name, 'w1')
  assert(desk.trustState.revocationOf(MEMBER.peerId) !== undefined)
  await assert.rejects(desk.join(await desk.token()), { code: 'MESH0113' })
})

test("registrar: an expired certificate is renewed only for a recent request that its holder's key signed", async () => {
  const desk = new Desk()
  const { clock, registrar } = desk
  registrar.renewalGraceMs = 100 * DAY_MS
  const { joined, says } = await desk.join(await desk.token())
  const renew = (signer = MEMBER, mesh = FIRST.peerId, atWallMs = clock.wallMs()) =>
    registrar.renewExpired(joined.certificate, signRenewalProof(signer, mesh, atWallMs))
  clock.step(90 * DAY_MS)
  await assert.rejects(registrar.renew(joined.certificate, MEMBER.peerId), { code: 'MESH0114' })
  await assert.rejects(renew(FIRST), { code: 'MESH0210' })
  await assert.rejects(renew(MEMBER, MEMBER.peerId), { code: 'MESH0210' })
  await assert.rejects(renew(MEMBER, FIRST.peerId, clock.wallMs() - DAY_MS), { code: 'MESH0122' })
  const { member } = await renew()
  assert.equal(member.notAfterWallMs, clock.wallMs() + CERTIFICATE_MS)
  assert.deepEqual(await renew(), { member, isNew: false })

  clock.step(CERTIFICATE_MS + 101 * DAY_MS)
  await assert.rejects(renew(), { message: /trust.renewal-grace is 100d/ })
  // A peer whose clock is behind gets its expired certificate this far.
  await registrar.forget(() => true)
  await registrar.meet(says, joined.certificate)
  await assert.rejects(renew(), { message: /mesh nodes forget/ })
  desk.register.members.clear()
  await registrar.meet(says, joined.certificate)
  await assert.rejects(renew(), { message: /does not list the member/ })
})
