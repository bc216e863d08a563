/** Callers are authenticated by their signature, not by the claims of forwarding nodes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { LogTickets } from '../../../src/node/trust/log-tickets.ts'
import {
  CallerAuthenticator,
  type Caller,
  type SignedCallKind,
} from '../../../src/node/trust/caller-authenticator.ts'
import {
  permissionsOfCertificate,
  FULL_PERMISSIONS,
  type PeerPermissions,
} from '../../../src/node/trust/peer-permissions.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { Signer } from '../../../src/wire/core/signature.ts'
import { verifyCertificateSignature } from '../../../src/wire/trust/certificate.ts'
import {
  READ_ONLY_PROOF_SCOPE,
  CALL_PROOF_TTL_MS,
  signCallerProof,
  type CallerProof,
} from '../../../src/wire/trust/proof.ts'
import type { Role } from '../../../src/wire/trust/roles.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { StepClock } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import { certify, FIRST, MEMBER, PROOF, REVOCATION, say } from '../../wire/trust/samples.ts'

const SKEW_MS = 5 * 60_000
const ROOT = signerOf('root')
const RELAY = signerOf('relay')
const SUBJECT = sha256('POST /api/jobs/j-1/hold\n')
const OTHER = sha256('POST /api/jobs/j-1/cancel\n')

/** A node with its trust state. `connected` holds its children. */
class Node {
  readonly clock = new StepClock()
  readonly trustState = new TrustState(FIRST.peerId)
  readonly connected = new Map<string, PeerPermissions>()
  readonly authenticator: CallerAuthenticator
  readonly tickets: LogTickets

  constructor(
    signer: Signer,
    name: string,
    certificate?: Uint8Array<ArrayBuffer>,
    { hasJoined = true } = {},
  ) {
    const deps = {
      clock: this.clock,
      signer,
      trustState: hasJoined ? this.trustState : undefined,
      certificate: () => certificate,
      standingOf: (peerId: string) => this.connected.get(peerId),
    }
    const own =
      certificate === undefined
        ? FULL_PERMISSIONS
        : permissionsOfCertificate(verifyCertificateSignature(certificate))
    this.authenticator = new CallerAuthenticator({
      ...deps,
      random: systemRandom(),
      name,
      own: () => own,
    })
    this.tickets = new LogTickets(deps)
  }

  judge(caller: Caller, subject = SUBJECT, purpose: SignedCallKind = 'order') {
    return this.authenticator.judge(caller, subject, purpose)
  }
}

const rootOf = () =>
  new Node(
    ROOT,
    'root',
    certify({ holder: ROOT.peerId, name: 'root', roles: ['root', 'operator'] }),
  )
/** Ann's machine. */
const memberOf = () =>
  new Node(MEMBER, 'ann', certify({ name: 'ann', roles: ['worker', 'client'], tags: ['release'] }))
const denied = (message: string) => ({ code: 'MESH0603', message })

test('caller-authenticator: socket callers are users of the node, and the shared socket grants only the client role', () => {
  const { authenticator } = memberOf()
  const tags = ['release']
  assert.deepEqual(authenticator.node, {
    holder: MEMBER.peerId,
    user: 'ann',
    roles: ['worker', 'client'],
    tags,
  })
  assert.deepEqual(authenticator.local, {
    holder: MEMBER.peerId,
    user: 'ann/local',
    roles: ['worker', 'client'],
    tags,
  })
  assert.deepEqual(authenticator.shared, {
    holder: MEMBER.peerId,
    user: 'ann/shared',
    roles: ['client'],
    tags,
  })
})

test("caller-authenticator: the root derives the user and roles from the caller's signed credential", () => {
  const [root, ann] = [rootOf(), memberOf()]
  const proof = ann.authenticator.prove(
    { principal: ann.authenticator.shared },
    { subject: SUBJECT },
  )
  assert.deepEqual(root.judge({ proof }), {
    holder: MEMBER.peerId,
    user: 'ann/shared',
    roles: ['client'],
    tags: ['release'],
  })
})

test('caller-authenticator: a signature is valid for one call only, and a command cannot be replayed', () => {
  const [root, ann] = [rootOf(), memberOf()]
  const sign = () =>
    ann.authenticator.prove({ principal: ann.authenticator.local }, { subject: SUBJECT })
  const proof = sign()
  assert.throws(
    () => root.judge({ proof }, OTHER),
    denied('the signature of ann/local is for a different call'),
  )
  root.judge({ proof })
  assert.throws(
    () => root.judge({ proof }),
    denied('this command of ann/local was already executed'),
  )
  // A new signature makes a new command. Queries and submissions may be repeated.
  root.judge({ proof: sign() })
  root.judge({ proof }, SUBJECT, 'submission')
  root.judge({ proof }, SUBJECT, 'question')
})

test('caller-authenticator: a replayed signed command is rejected as a duplicate, and later as expired', () => {
  const [root, ann] = [rootOf(), memberOf()]
  const proof = ann.authenticator.prove(
    { principal: ann.authenticator.local },
    { subject: SUBJECT },
  )
  root.judge({ proof })
  root.clock.step(CALL_PROOF_TTL_MS + SKEW_MS)
  assert.throws(
    () => root.judge({ proof }),
    denied('this command of ann/local was already executed'),
  )
  root.clock.step(1)
  assert.throws(() => root.judge({ proof }), denied('the signature of ann/local has expired'))
})

test('caller-authenticator: a member cannot impersonate another member', () => {
  const root = rootOf()
  const ann = memberOf()
  for (const user of ['ben', 'ann-2', 'anna', 'ben/ann', 'root', '']) {
    const principal = { user, roles: [], tags: [] }
    const proof = ann.authenticator.prove({ principal }, { subject: SUBJECT })
    assert.throws(() => root.judge({ proof }), denied(`ann asks in the name of ${user}`))
  }
})

const signed = (change: Partial<CallerProof>, signer = MEMBER): Uint8Array<ArrayBuffer> =>
  signCallerProof({ ...PROOF, holder: signer.peerId, subject: SUBJECT, ...change }, signer)

test("caller-authenticator: a signature can narrow the certificate's roles but not extend them", () => {
  const root = rootOf()
  const certificate = certify({ roles: ['client', 'operator'] })
  const rolesOf = ({ roles, ...change }: Partial<CallerProof>) => {
    const { roles: _, ...whole } = { ...PROOF, holder: MEMBER.peerId, subject: SUBJECT, ...change }
    const nonce = systemRandom().bytes(8)
    const said = { ...whole, certificate, nonce: new Uint8Array(nonce) }
    return root.judge({
      proof: signCallerProof(roles === undefined ? said : { ...said, roles }, MEMBER),
    }).roles
  }
  assert.deepEqual(rolesOf({}), ['client', 'operator'])
  assert.deepEqual(rolesOf({ roles: ['client'] }), ['client'])
  assert.deepEqual(rolesOf({ roles: ['client', 'root'] }), ['client'])
  assert.deepEqual(rolesOf({ roles: [] }), [])
})

test('caller-authenticator: the certificate must belong to the signer and be valid', () => {
  const root = rootOf()
  assert.throws(() => root.judge({ proof: signed({ certificate: certify() }, RELAY) }), {
    code: 'MESH0210',
  })
  root.trustState.take([say(REVOCATION)])
  assert.throws(() => root.judge({ proof: signed({}) }), { code: 'MESH0113' })
})

test('caller-authenticator: an unrestricted signature authorizes all calls, and a read-only signature only queries', () => {
  const [root, ann] = [rootOf(), memberOf()]
  const { local } = ann.authenticator
  const pass = ann.authenticator.prove({ principal: local }, { subject: null }, 30 * 60_000)
  for (const subject of [SUBJECT, OTHER, SUBJECT])
    assert.equal(root.judge({ proof: pass }, subject).user, 'ann/local')
  const questions = ann.authenticator.prove(
    { principal: local },
    { subject: READ_ONLY_PROOF_SCOPE },
  )
  assert.equal(root.judge({ proof: questions }, SUBJECT, 'question').user, 'ann/local')
  for (const purpose of ['order', 'submission'] as const)
    assert.throws(
      () => root.judge({ proof: questions }, SUBJECT, purpose),
      denied('the signature of ann/local is for a different call'),
    )
  root.clock.step(30 * 60_000 + SKEW_MS + 1)
  assert.throws(() => root.judge({ proof: pass }), denied('the signature of ann/local has expired'))
})

test('caller-authenticator: a node without a certificate gets the roles of the child that admitted it', () => {
  const root = rootOf()
  const guest = new Node(MEMBER, 'guest')
  const prove = () =>
    guest.authenticator.prove({ principal: guest.authenticator.local }, { subject: SUBJECT })
  const stranger = denied(`guest/local (${MEMBER.peerId}) shows no certificate of this mesh`)
  assert.throws(() => root.judge({ proof: prove() }), stranger)
  assert.throws(() => root.judge({ proof: prove(), via: RELAY.peerId }), stranger)
  const certificate = certify({ holder: RELAY.peerId, name: 'ci', roles: ['relay', 'client'] })
  root.connected.set(
    RELAY.peerId,
    permissionsOfCertificate(verifyCertificateSignature(certificate)),
  )
  assert.deepEqual(root.judge({ proof: prove(), via: RELAY.peerId }), {
    user: 'ci/guest/local',
    holder: RELAY.peerId,
    roles: ['relay', 'client'],
    tags: [],
  })
  // A process of the same user on this machine.
  root.connected.set(RELAY.peerId, FULL_PERMISSIONS)
  assert.equal(root.judge({ proof: prove(), via: RELAY.peerId }).user, 'guest/local')
})

test('caller-authenticator: a node below a relay gains no roles by omitting its certificate', () => {
  const certificate = (signer: Signer, name: string, ...roles: Role[]) =>
    certify({ holder: signer.peerId, name, roles })
  const [root, worker] = [rootOf(), new Node(MEMBER, 'w1')]
  const ofRelay = certificate(RELAY, 'ci', 'relay', 'worker', 'operator')
  const relay = new Node(RELAY, 'ci', ofRelay)
  root.connected.set(RELAY.peerId, permissionsOfCertificate(verifyCertificateSignature(ofRelay)))
  relay.connected.set(
    MEMBER.peerId,
    permissionsOfCertificate(verifyCertificateSignature(certificate(MEMBER, 'w1', 'worker'))),
  )
  const hidden = worker.authenticator.prove(
    { principal: worker.authenticator.local },
    { subject: SUBJECT },
  )
  const passOn = () =>
    relay.authenticator.prove({ proof: hidden, via: MEMBER.peerId }, { subject: SUBJECT })
  const asked = { proof: passOn(), via: RELAY.peerId }
  assert.deepEqual(root.judge(asked), {
    user: 'ci/w1/w1/local',
    holder: RELAY.peerId,
    roles: ['worker'],
    tags: [],
  })
  // Forwarding the command again counts as a replay.
  assert.throws(() => root.judge({ proof: passOn(), via: RELAY.peerId }), /was already executed$/)
  // A proof with a certificate is forwarded unchanged.
  const shown = memberOf().authenticator.prove(
    { principal: memberOf().authenticator.local },
    { subject: SUBJECT },
  )
  assert.equal(
    relay.authenticator.prove({ proof: shown, via: MEMBER.peerId }, { subject: SUBJECT }),
    shown,
  )
})

test('caller-authenticator: an unsigned call is rejected', () => {
  assert.throws(() => rootOf().judge({}), denied('the call is not signed'))
})

test("log-tickets: a coordinator's ticket grants access to one log for 15 minutes", () => {
  const [root, worker] = [rootOf(), memberOf()]
  const ticket = root.tickets.mint('a-23456789')
  worker.tickets.check(ticket, 'a-23456789', ROOT.peerId)
  assert.throws(
    () => worker.tickets.check(ticket, 'a-98765432', ROOT.peerId),
    denied('the ticket is for another log, or has expired'),
  )
  assert.throws(() => worker.tickets.check(`A${ticket}`, 'a-23456789', ROOT.peerId), {
    code: 'MESH0210',
  })
  worker.clock.step(15 * 60_000 + SKEW_MS)
  worker.tickets.check(ticket, 'a-23456789', ROOT.peerId)
  worker.clock.step(1)
  assert.throws(
    () => worker.tickets.check(ticket, 'a-23456789', ROOT.peerId),
    denied('the ticket is for another log, or has expired'),
  )
})

test('log-tickets: a ticket signed by a worker is rejected', () => {
  const [worker, other] = [memberOf(), new Node(RELAY, 'w2')]
  assert.throws(
    () => other.tickets.check(worker.tickets.mint('a-23456789'), 'a-23456789', ROOT.peerId),
    denied(`${MEMBER.peerId} coordinates no jobs`),
  )
  const guest = new Node(ROOT, 'guest').tickets.mint('a-23456789')
  assert.throws(
    () => other.tickets.check(guest, 'a-23456789', ROOT.peerId),
    denied(`${ROOT.peerId} coordinates no jobs`),
  )
})

test('log-tickets: a node outside any mesh accepts a ticket that a trusted neighbour forwards', () => {
  const loner = new Node(MEMBER, 'w1', undefined, { hasJoined: false })
  const ticket = rootOf().tickets.mint('a-23456789')
  const check = () => loner.tickets.check(ticket, 'a-23456789', RELAY.peerId)
  assert.throws(check, denied(`${ROOT.peerId} coordinates no jobs`))
  loner.connected.set(RELAY.peerId, FULL_PERMISSIONS)
  check()
})
