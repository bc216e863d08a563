/** Tests of the handshake between two nodes: admission and rejection messages. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { RemoteEnd } from '../../../src/node/links/handshake-encrypter.ts'
import { PeerAuthorizer } from '../../../src/node/trust/peer-authorizer.ts'
import {
  permissionsOfCertificate,
  FULL_PERMISSIONS,
} from '../../../src/node/trust/peer-permissions.ts'
import type { Signer } from '../../../src/wire/core/signature.ts'
import type { Certificate } from '../../../src/wire/trust/certificate.ts'
import type { Handshake, HandshakeResponse } from '../../../src/wire/trust/handshake.ts'
import { signRenewalProof } from '../../../src/wire/trust/renewal-proof.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { log, StepClock } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import {
  CERTIFICATE,
  certify,
  DAY_MS,
  FIRST,
  MEMBER,
  NOW_MS,
  REVOCATION,
  say,
  SECOND,
  SUCCESSION,
} from '../../wire/trust/samples.ts'
import { PROTOCOL_VERSIONS, UPGRADE_STEP } from '../../../src/wire/trust/protocol-version.ts'

const ROOT = signerOf('root')
const ADDRESS = '/ip4/10.0.0.9/tcp/40000'
const WELCOMED = { type: 'welcome' }
/** The only response that an unknown peer gets. */
const SENT_AWAY = { type: 'refused', code: 'MESH0123', message: '', hints: [] }

interface Options {
  readonly certificate?: Uint8Array<ArrayBuffer> | undefined
  readonly admits?: (peer: RemoteEnd) => boolean
  readonly program?: string
  readonly mesh?: string
}

/** A node with its own clock and trust state. */
class Node {
  readonly clock = new StepClock()
  readonly trustState: TrustState
  readonly end: RemoteEnd
  readonly keeper: PeerAuthorizer

  constructor({ peerId }: Pick<Signer, 'peerId'>, name: string, options: Options = {}) {
    const { certificate, admits = () => false, program = '0.8.0', mesh = FIRST.peerId } = options
    this.trustState = new TrustState(mesh)
    this.end = { peerId, address: ADDRESS }
    this.keeper = new PeerAuthorizer(
      {
        clock: this.clock,
        log,
        trustState: this.trustState,
        certificate: () => certificate,
        take: async (facts) => void this.trustState.take(facts),
        admits,
        renewals: {
          proof: () => undefined,
          adopt: () => assert.fail('this node has asked for no certificate'),
          certify: async () => certify({ notAfterWallMs: this.clock.wallMs() + DAY_MS }),
        },
      },
      { program, name, peerId, start: { id: `b-${name}`, place: `${name}:/data` } },
    )
  }

  greeting(change: Partial<Handshake> = {}): Handshake {
    return { ...this.keeper.greet(), ...change }
  }
}

const rootOf = (options: Options = {}) =>
  new Node(ROOT, 'root', {
    certificate: certify({ holder: ROOT.peerId, name: 'root', roles: ['root'] }),
    ...options,
  })
const memberOf = (change: Partial<Certificate> = {}, authority = FIRST) =>
  new Node(MEMBER, 'arm-1', { certificate: certify(change, authority) })

const refused = (code: string, message: string, ...hints: string[]): HandshakeResponse => ({
  type: 'refused',
  code,
  message,
  hints,
})

test("handshake: two members admit each other and learn each other's roles", async () => {
  const [root, member] = [rootOf(), memberOf()]
  const answer = await root.keeper.answer(member.greeting(), member.end)
  assert.equal(answer.type, 'welcome')
  await member.keeper.heard(answer, root.end)
  assert.deepEqual(root.keeper.standingOf(MEMBER.peerId), permissionsOfCertificate(CERTIFICATE))
  assert.deepEqual(member.keeper.standingOf(ROOT.peerId)?.roles, ['root'])
})

test('handshake: an unknown peer is rejected without details', async () => {
  const root = rootOf()
  const stranger = new Node(MEMBER, 'x')
  const elsewhere = memberOf({ mesh: SECOND.peerId }, SECOND)
  const thief = new Node(SECOND, 'x', { certificate: certify() })
  for (const { keeper, end } of [stranger, elsewhere, thief]) {
    assert.deepEqual(await root.keeper.answer(keeper.greet(), end), SENT_AWAY)
    assert.equal(root.keeper.standingOf(end.peerId), undefined)
  }
  const join = { secret: new Uint8Array(16), name: 'x' }
  const asked = memberOf().keeper.answer(stranger.greeting({ join }), stranger.end)
  assert.deepEqual(await asked, SENT_AWAY, 'only the root gives certificates')
})

test('handshake: a rejected node shows a hint on how to join', async () => {
  const stranger = new Node(MEMBER, 'x')
  const answer = await rootOf().keeper.answer(stranger.greeting(), stranger.end)
  await assert.rejects(
    stranger.keeper.heard(answer, { ...rootOf().end, address: '/ip4/10.0.0.7' }),
    {
      code: 'MESH0123',
      where: '/ip4/10.0.0.7',
      message: `/ip4/10.0.0.7: the node there does not admit this one, ${MEMBER.peerId}`,
      hints: ['join its mesh: mesh token create there, mesh-node join TOKEN here'],
    },
  )
})

test('handshake: a revoked member loses its roles and learns who revoked it', async () => {
  const [root, member] = [rootOf(), memberOf()]
  await root.keeper.answer(member.greeting(), member.end)
  root.trustState.take([say(REVOCATION)])
  assert.equal(root.keeper.standingOf(MEMBER.peerId), undefined)
  assert.deepEqual(
    await root.keeper.answer(member.greeting(), member.end),
    refused(
      'MESH0113',
      'arm-1 was revoked by ann on 2023-11-14 22:13 UTC ("stolen")',
      'to let the machine in again: mesh-node join --new-key TOKEN',
    ),
  )
  // Omitting the certificate does not help, even at a node that admits unknown peers.
  const open = rootOf({ admits: () => true })
  open.trustState.take([say(REVOCATION)])
  const { certificate: _, ...bare } = member.greeting()
  assert.deepEqual(await open.keeper.answer(bare, member.end), SENT_AWAY)
})

test('handshake: an expired certificate is reported as expired', async () => {
  const [root, member] = [rootOf(), memberOf()]
  root.clock.step(32 * DAY_MS)
  member.clock.step(32 * DAY_MS)
  assert.deepEqual(
    await root.keeper.answer(member.greeting(), member.end),
    refused('MESH0114', 'the certificate of arm-1 ended 2d00h ago, at 2023-12-14T22:13:20.000Z'),
  )
})

test('handshake: a peer stays admitted only while its certificate is valid', async () => {
  const [root, member] = [rootOf(), memberOf()]
  assert(!root.keeper.isWelcome(MEMBER.peerId))
  await root.keeper.answer(member.greeting(), member.end)
  for (const node of [root, member]) node.clock.step(30 * DAY_MS)
  assert(root.keeper.isWelcome(MEMBER.peerId))
  for (const node of [root, member]) node.clock.step(1)
  assert(!root.keeper.isWelcome(MEMBER.peerId))
  const certificate = certify({ notAfterWallMs: root.clock.wallMs() + 60 * DAY_MS })
  assert.equal(
    (await root.keeper.answer(member.greeting({ certificate }), member.end)).type,
    'welcome',
  )
  assert(root.keeper.isWelcome(MEMBER.peerId))
  // An attacker with the old authority key could have signed a long-lived certificate.
  root.trustState.take([say({ ...SUCCESSION, untilWallMs: root.clock.wallMs() + 1 })])
  assert(root.keeper.isWelcome(MEMBER.peerId))
  root.clock.step(2)
  assert(!root.keeper.isWelcome(MEMBER.peerId))
})

test('handshake: a revoked member is rejected even with a certificate of another mesh', async () => {
  const root = rootOf({ admits: () => true })
  const elsewhere = memberOf({ mesh: SECOND.peerId }, SECOND)
  assert.equal((await root.keeper.answer(elsewhere.greeting(), elsewhere.end)).type, 'welcome')
  root.trustState.take([say(REVOCATION)])
  assert(!root.keeper.isWelcome(MEMBER.peerId))
  const answer = await root.keeper.answer(elsewhere.greeting(), elsewhere.end)
  assert.equal(answer.type === 'refused' && answer.code, 'MESH0113')
})

test('handshake: clock skew above five minutes is rejected, and both sides report it', async () => {
  const [root, member] = [rootOf(), memberOf()]
  member.clock.step(5 * 60_000)
  assert.equal((await root.keeper.answer(member.greeting(), member.end)).type, 'welcome')
  member.clock.step(3600_000)
  const hint = 'set the clock that is wrong: timedatectl set-ntp true'
  const answer = await root.keeper.answer(member.greeting(), member.end)
  assert.deepEqual(
    answer,
    refused(
      'MESH0122',
      'the clock of arm-1 is 1h05m ahead of that of root; certificates allow for 5m00s',
      hint,
    ),
  )
  await assert.rejects(member.keeper.heard(answer, root.end), { code: 'MESH0122', hints: [hint] })
  const welcome = { ...WELCOMED, ...root.greeting() } as const
  await assert.rejects(member.keeper.heard({ ...welcome, type: 'welcome' }, root.end), {
    code: 'MESH0122',
    message: 'the clock of root is 1h05m behind that of arm-1; certificates allow for 5m00s',
  })
  // Setting the clock back does not revive an expired certificate.
  const late = rootOf()
  late.clock.step(300 * DAY_MS)
  const back = await late.keeper.answer(memberOf().greeting(), member.end)
  assert.equal(back.type === 'refused' && back.code, 'MESH0122')
})

test('handshake: the reason for rejecting a known member is kept until it is admitted again', async () => {
  const [root, member] = [rootOf(), memberOf()]
  const { peerId } = member.end
  await root.keeper.answer(member.greeting(), member.end)
  assert.equal(root.keeper.refusalOf(peerId), undefined)
  const late = member.greeting({ wallMs: member.clock.wallMs() - 3600_000 })
  await root.keeper.answer(late, member.end)
  assert.match(
    root.keeper.refusalOf(peerId) ?? '',
    /^the clock of arm-1 is 1h00m behind that of root/,
  )
  await root.keeper.answer(member.greeting(), member.end)
  assert.equal(root.keeper.refusalOf(peerId), undefined)
})

test('handshake: on a protocol mismatch, both sides name the node to upgrade', async () => {
  const [root, member] = [rootOf(), memberOf()]
  const { min, max } = PROTOCOL_VERSIONS
  const upTo = (newest: number) =>
    member.greeting({ versions: { min: 1, max: newest }, program: '0.1.0' })
  const text = 'arm-1 has mesh 0.1.0, which is too old for mesh 0.8.0 on root: upgrade arm-1'
  assert.deepEqual(
    await root.keeper.answer(upTo(min - 1), member.end),
    refused('MESH0121', text, UPGRADE_STEP),
  )
  assert.deepEqual(root.keeper.outdated.problems(), [text])
  assert.equal((await root.keeper.answer(upTo(min), member.end)).type, 'welcome')
  assert.deepEqual(root.keeper.outdated.problems(), [])
  const newer = { versions: { min: max + 1, max: max + 2 }, program: '9.0.0' }
  await assert.rejects(
    member.keeper.heard({ type: 'welcome', ...root.greeting(newer) }, root.end),
    {
      code: 'MESH0121',
      message: 'arm-1 has mesh 0.8.0, which is too old for mesh 9.0.0 on root: upgrade arm-1',
    },
  )
})

test('handshake: a successful handshake response from a node of another mesh is rejected', async () => {
  const member = memberOf()
  const other = new Node(ROOT, 'root', {
    certificate: certify({ mesh: SECOND.peerId, holder: ROOT.peerId, name: 'root' }, SECOND),
    mesh: SECOND.peerId,
    admits: () => true,
  })
  const answer = await other.keeper.answer(member.greeting(), member.end)
  assert.equal(answer.type, 'welcome')
  await assert.rejects(member.keeper.heard(answer, other.end), {
    code: 'MESH0112',
    message: /^root belongs to the mesh \w{4}-\w{4}, this is \w{4}-\w{4}$/,
  })
})

test('handshake: an explicitly allowed peer is trusted with no certificate or a foreign certificate', async () => {
  const asked: RemoteEnd[] = []
  const root = rootOf({ admits: (peer) => asked.push(peer) > 0 })
  for (const guest of [new Node(MEMBER, 'x'), memberOf({ mesh: SECOND.peerId }, SECOND)]) {
    assert.equal((await root.keeper.answer(guest.greeting(), guest.end)).type, 'welcome')
    assert.deepEqual(root.keeper.standingOf(MEMBER.peerId), FULL_PERMISSIONS)
  }
  assert.deepEqual(asked[0], { peerId: MEMBER.peerId, address: ADDRESS })
})

test('handshake: a node that missed an authority rotation learns of it from its peer', async () => {
  const next = certify({ holder: ROOT.peerId, name: 'root' }, SECOND)
  const root = rootOf({ certificate: next })
  root.trustState.take([say(SUCCESSION)])
  const member = memberOf()
  const answer = await root.keeper.answer(member.greeting(), member.end)
  await member.keeper.heard(answer, root.end)
  assert.equal(member.trustState.authority, SECOND.peerId)
  // Conversely, an outdated node admits a peer with a renewed certificate.
  const behind = rootOf()
  const renewed = memberOf({}, SECOND)
  renewed.trustState.take([say(SUCCESSION)])
  assert.equal((await behind.keeper.answer(renewed.greeting(), renewed.end)).type, 'welcome')
  assert.equal(NOW_MS, behind.clock.wallMs())
})

test('handshake: an expired member gets a new certificate but no permissions, and only with its own key', async () => {
  const [root, member] = [rootOf(), memberOf({ notAfterWallMs: NOW_MS - DAY_MS })]
  const greeting = member.greeting({ renewal: signRenewalProof(MEMBER, FIRST.peerId, NOW_MS) })
  const answer = await root.keeper.answer(greeting, member.end)
  assert.equal(answer.type, 'renewed')
  assert.equal(root.keeper.standingOf(MEMBER.peerId), undefined)
  assert.deepEqual(await root.keeper.answer(greeting, new Node(SECOND, 'x').end), SENT_AWAY)
  await assert.rejects(memberOf().keeper.heard(answer, root.end), { code: 'MESH0120' })

  for (let count = 0; count < 16; count++) await root.keeper.answer(greeting, member.end)
  assert.match(JSON.stringify(await root.keeper.answer(greeting, member.end)), /asks too often/)
})
