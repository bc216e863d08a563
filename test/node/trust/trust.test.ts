/** Tests a node's certificate, signed statements and CA key across restarts. */
import assert from 'node:assert/strict'
import { chmod, readFile, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { identityDirectory } from '../../../src/node/process/identity.ts'
import {
  exportAuthority,
  importAuthority,
  readAuthority,
  rotateAuthority,
} from '../../../src/node/trust/authority-key.ts'
import { checkCaKeyIsCurrent } from '../../../src/node/trust/trust.ts'
import {
  verifyCertificateSignature,
  type Certificate,
} from '../../../src/wire/trust/certificate.ts'
import { shortId } from '../../../src/wire/trust/short-id.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { StepClock } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import { certify, DAY_MS, HOUR_MS } from '../../wire/trust/samples.ts'
import { memberOf, registrarOf, rootOf, tokenOf } from './meshes.ts'

const random = systemRandom()
const LIFE_MS = 30 * DAY_MS
const stay = (): Promise<never> => Promise.reject(new Error('nobody leaves'))
const refuse = (): Promise<never> => Promise.reject(new Error('nobody was to be asked'))

/** Awaits the node, and disposes of it when the test ends. */
async function opened<T extends Awaited<ReturnType<typeof rootOf>>>(
  t: TestContext,
  opening: Promise<T>,
): Promise<T> {
  const node = await opening
  t.after(async () => {
    await node.trust[Symbol.asyncDispose]()
    await rm(node.directory, { recursive: true, force: true })
  })
  return node
}

test('trust: a node without parents creates a mesh and keeps it across restarts', async (t) => {
  const clock = new StepClock()
  const first = await opened(t, rootOf({ clock }))
  const { certificate, trustState } = first.trust
  assert.deepEqual([certificate?.holder, certificate?.name], [first.signer.peerId, 'root'])
  assert.equal(certificate?.roles.length, 7)
  const { id } = await tokenOf(first)
  await first.trust[Symbol.asyncDispose]()
  const again = await opened(t, rootOf({ clock, directory: first.directory }))
  assert.equal(again.trust.trustState?.mesh, trustState?.mesh)
  assert.equal(registrarOf(again.trust).tokens[0]?.id, id)
  const identity = identityDirectory(first.directory)
  assert.equal((await stat(join(identity, 'authority'))).mode & 0o777, 0o600)
})

test('trust: a root does not take the name of a member', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  await opened(t, memberOf(root, { clock, name: 'w1' }))
  await root.trust[Symbol.asyncDispose]()
  const { directory } = root
  await assert.rejects(rootOf({ clock, directory, name: 'w1' }), {
    code: 'MESH0104',
    message: 'another member of this mesh is called "w1"',
    hints: ['take another name for the root: --name NAME'],
  })
  await opened(t, rootOf({ clock, directory, name: 'head' }))
})

test('trust: a member renews its certificate after a third of its lifetime', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock, certificateMs: LIFE_MS }))
  const member = await opened(t, memberOf(root, { clock, name: 'w1' }))
  const renew = (certificate: Uint8Array) =>
    registrarOf(root.trust).renew(certificate, member.signer.peerId)
  const before = member.trust.certificate
  clock.step(LIFE_MS / 3 - HOUR_MS)
  await member.trust.beat(refuse)
  clock.step(HOUR_MS)
  await member.trust.beat(renew)
  const after = member.trust.certificate
  assert.equal(after?.notAfterWallMs, clock.wallMs() + LIFE_MS)
  assert.deepEqual([after.name, after.roles], [before?.name, before?.roles])
  await member.trust.beat(refuse)
  await member.trust[Symbol.asyncDispose]()
  const again = await opened(t, rootOf({ clock, directory: member.directory }))
  assert.deepEqual(again.trust.certificate, after)
})

test('trust: after a fast clock is corrected, nodes are still admitted and get currently valid certificates', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock, certificateMs: LIFE_MS }))
  const member = await opened(t, memberOf(root, { clock, name: 'w1' }))
  const desk = registrarOf(root.trust)
  const renew = (certificate: Uint8Array) => desk.renew(certificate, member.signer.peerId)
  const beats = async (): Promise<void> => {
    await root.trust.beat(refuse)
    await member.trust.beat(renew)
  }
  const isOfNow = ({ trust }: typeof root): boolean => {
    const { notBeforeWallMs = Infinity, notAfterWallMs = 0 } = trust.certificate ?? {}
    return notBeforeWallMs <= clock.wallMs() && notAfterWallMs <= clock.wallMs() + LIFE_MS
  }
  clock.aheadMs = 11 * DAY_MS
  await beats()
  clock.aheadMs = 0
  assert.deepEqual([isOfNow(root), isOfNow(member)], [false, false])
  // The future-dated certificate is accepted, so that the member can request a new one.
  const { trustState } = root.trust
  const shown = member.trust.certificateBytes ?? new Uint8Array()
  assert.equal(trustState?.admit(shown, member.signer.peerId, clock.wallMs()).name, 'w1')
  await beats()
  assert.deepEqual([isOfNow(root), isOfNow(member)], [true, true])
  await member.trust.beat(refuse)
})

test('trust: a renewed certificate for another node or mesh is rejected', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock, certificateMs: LIFE_MS }))
  const member = await opened(t, memberOf(root, { clock, name: 'w1' }))
  const stranger = await opened(t, rootOf({ clock }))
  const before = member.trust.certificate
  clock.step(LIFE_MS / 2)
  const wrong = [root.trust.certificateBytes, stranger.trust.certificateBytes]
  for (const [at, code] of ['MESH0210', 'MESH0112'].entries())
    await assert.rejects(
      member.trust.beat(async () => new Uint8Array(wrong[at] ?? [])),
      { code },
    )
  assert.deepEqual(member.trust.certificate, before)
})

test('trust: signed statements survive a restart and are announced once', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  const member = await opened(t, memberOf(root, { clock, name: 'w1' }))
  const other = await opened(t, memberOf(root, { clock, name: 'w2' }))
  const desk = registrarOf(root.trust)
  const order = { reason: 'lost', sinceWallMs: 0, by: 'ann' }
  await desk.revoke(desk.find('w2'), order)
  assert.equal(
    await desk.revoke(desk.find('w2'), { ...order, by: 'ben' }).then(({ by }) => by),
    'ann',
  )
  const heard: string[] = []
  member.trust.onFacts((facts) => heard.push(...facts.map(({ fact }) => fact.type)))
  const facts = root.trust.trustState?.facts ?? []
  await member.trust.take(facts)
  await member.trust.take(facts)
  assert.deepEqual(heard, ['revocation'])
  await member.trust[Symbol.asyncDispose]()
  const again = await opened(t, rootOf({ clock, directory: member.directory }))
  assert.equal(again.trust.trustState?.revocationOf(other.signer.peerId)?.reason, 'lost')
})

test('authority: the CA key can be rotated while the root runs, and members adopt the new key', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock, certificateMs: LIFE_MS }))
  const member = await opened(t, memberOf(root, { clock, name: 'w1' }))
  const gone = await opened(t, memberOf(root, { clock, name: 'w2' }))
  const desk = registrarOf(root.trust)
  await desk.revoke(desk.find('w2'), { reason: '', sinceWallMs: 0, by: 'ann' })
  const when = { wallMs: clock.wallMs(), overlapMs: LIFE_MS }
  const { signer } = await rotateAuthority({ random }, identityDirectory(root.directory), when)
  await root.trust.reload()
  assert.equal(root.trust.trustState?.authority, signer.peerId)
  // A member that missed the earlier statements receives them all, signed with the new key.
  await member.trust.take(root.trust.trustState?.facts ?? [])
  assert.equal(member.trust.trustState?.authority, signer.peerId)
  assert(member.trust.trustState?.revocationOf(gone.signer.peerId) !== undefined)
  await member.trust.beat((certificate) => desk.renew(certificate, member.signer.peerId))
  assert.equal(member.trust.certificate?.issuer, signer.peerId)
  await root.trust.beat(refuse)
  assert.equal(root.trust.certificate?.issuer, signer.peerId)
})

test('authority: a CA key rotated in while the root is down is used from the next start', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  const mesh = root.trust.trustState?.mesh
  await root.trust[Symbol.asyncDispose]()
  const identity = identityDirectory(root.directory)
  const when = { wallMs: clock.wallMs(), overlapMs: HOUR_MS }
  const { signer } = await rotateAuthority({ random }, identity, when)
  const again = await opened(t, rootOf({ clock, directory: root.directory }))
  assert.deepEqual(
    [again.trust.trustState?.mesh, again.trust.trustState?.authority],
    [mesh, signer.peerId],
  )
  assert.equal(again.trust.certificate?.issuer, signer.peerId)
})

test('authority: rotating the CA key while the root is down keeps all revocations', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  const member = await opened(t, memberOf(root, { clock, name: 'w1' }))
  const { signer: stolen } = await opened(t, memberOf(root, { clock, name: 'stolen' }))
  const desk = registrarOf(root.trust)
  await desk.revoke(desk.find('stolen'), { reason: '', sinceWallMs: 0, by: 'ann' })
  await member.trust.take(root.trust.trustState?.facts ?? [])
  await root.trust[Symbol.asyncDispose]()

  const when = { wallMs: clock.wallMs(), overlapMs: HOUR_MS }
  await rotateAuthority({ random }, identityDirectory(root.directory), when)
  const again = await opened(t, rootOf({ clock, directory: root.directory }))
  const { trustState } = again.trust
  assert(trustState?.revocationOf(stolen.peerId) !== undefined)
  const fresh = new TrustState(trustState.mesh)
  fresh.take(trustState.facts)
  assert(fresh.revocationOf(stolen.peerId) !== undefined, 'the new one says it too')

  // The member receives only the key rotation, and then restarts.
  await member.trust.take(trustState.successions)
  await member.trust[Symbol.asyncDispose]()
  const back = await opened(t, rootOf({ clock, directory: member.directory }))
  assert(back.trust.trustState?.revocationOf(stolen.peerId) !== undefined)
})

test('authority: the root rejects certificates forged with the previous CA key', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  const member = await opened(
    t,
    memberOf(root, { clock, name: 'w1', order: { tags: ['operator'] } }),
  )
  const identity = identityDirectory(root.directory)
  const stolen = await readAuthority(identity)
  assert(stolen !== undefined && root.trust.trustState !== undefined)
  const { trustState } = root.trust
  await rotateAuthority({ random }, identity, { wallMs: clock.wallMs(), overlapMs: HOUR_MS })
  await root.trust.reload()
  const forge = (change: Partial<Certificate>): Uint8Array =>
    certify({ mesh: trustState.mesh, ...change }, stolen.signer)
  const { certificate } = member.trust
  assert(certificate !== undefined)
  for (const forged of [
    forge({ holder: signerOf('thief').peerId, roles: ['operator'] }),
    forge({ ...certificate, roles: ['operator'] }),
    forge({ ...certificate, name: 'ann' }),
    forge({ ...certificate, tags: ['release'] }),
    forge({ ...certificate, roles: ['worker', 'operator'], tags: [] }),
  ]) {
    const { holder } = verifyCertificateSignature(forged)
    assert.throws(() => trustState.judge(forged, holder, clock.wallMs()), { code: 'MESH0114' })
    await assert.rejects(registrarOf(root.trust).renew(forged, holder), { code: 'MESH0114' })
    assert.equal(trustState.endOf(verifyCertificateSignature(forged)), 0)
  }
  // Genuine certificates signed with the previous key can still be renewed.
  await member.trust.take(trustState.facts)
  await member.trust.beat((shown) => registrarOf(root.trust).renew(shown, member.signer.peerId))
  assert.equal(member.trust.certificate?.issuer, trustState.authority)
})

test('authority: a root with an outdated CA key reports the problem and cannot revoke until it has the new key', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  const member = await opened(t, memberOf(root, { clock, name: 'w1' }))
  const identity = identityDirectory(root.directory)
  const backup = await readFile(join(identity, 'authority'))
  const when = { wallMs: clock.wallMs(), overlapMs: HOUR_MS }
  const { successions } = await rotateAuthority({ random }, identity, when)
  const newer = await exportAuthority(identity)
  await writeFile(join(identity, 'authority'), backup)
  // The root learns of the rotation as if from a member.
  await root.trust.take(successions)
  const desk = registrarOf(root.trust)
  const revoke = () => desk.revoke(desk.find('w1'), { reason: '', sinceWallMs: 0, by: 'ann' })
  assert.match(root.trust.problems().join(), /replaced by a newer one.*authority import/)
  await assert.rejects(revoke(), { code: 'MESH0604' })
  await assert.rejects(checkCaKeyIsCurrent(root.directory), { code: 'MESH0604' })

  await importAuthority(identity, newer, refuse)
  await root.trust.reload()
  await checkCaKeyIsCurrent(root.directory)
  await revoke()
  assert.deepEqual(root.trust.problems(), [])
  assert.notEqual(root.trust.trustState?.revocationOf(member.signer.peerId), undefined)
})

test('authority: importing an exported CA key on another machine restores the same mesh', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  const identity = identityDirectory(root.directory)
  await rotateAuthority({ random }, identity, { wallMs: clock.wallMs(), overlapMs: HOUR_MS })
  const exported = await exportAuthority(identity)
  assert.match(exported, /^mesh-authority-1:[\w+/=]+$/)
  const fresh = await opened(t, rootOf({ clock }))
  const there = identityDirectory(fresh.directory)
  const before = await readFile(join(there, 'authority'))
  await assert.rejects(importAuthority(there, exported, stay), /^Error: nobody leaves$/)
  assert.deepEqual(await readFile(join(there, 'authority')), before)
  await importAuthority(there, ` ${exported.replaceAll(/.{76}/g, '$&\n')}\n`, async () => {})
  const kept = `authority.${shortId(fresh.trust.trustState?.mesh ?? '')}`
  assert.deepEqual(await readFile(join(there, kept)), before)
  assert.deepEqual(await readAuthority(there), await readAuthority(identity))
  for (const [text, message] of [
    ['x', /^an exported CA key begins with mesh-authority-1:$/],
    [exported.slice(0, 60), /^the exported authority/],
  ] as const)
    await assert.rejects(importAuthority(there, text, stay), { code: 'MESH0210', message })
})

test('authority: the root does not start if the CA key is corrupt or readable by other users', async (t) => {
  const root = await opened(t, rootOf())
  await root.trust[Symbol.asyncDispose]()
  const exported = await exportAuthority(identityDirectory(root.directory))
  const path = join(identityDirectory(root.directory), 'authority')
  await chmod(path, 0o640)
  await assert.rejects(rootOf({ directory: root.directory }), { code: 'MESH0104' })
  await chmod(path, 0o600)
  await writeFile(path, (await readFile(path)).subarray(1))
  await assert.rejects(rootOf({ directory: root.directory }), {
    code: 'MESH0104',
    message: 'the CA key of this mesh is damaged',
    where: path,
    hints: ['restore it: mesh-node authority import < FILE'],
  })
  const damaged = await readFile(path)
  await importAuthority(identityDirectory(root.directory), exported, stay)
  assert.deepEqual(await readFile(`${path}.damaged`), damaged)
  const again = await opened(t, rootOf({ directory: root.directory }))
  assert.equal(again.trust.trustState?.mesh, root.trust.trustState?.mesh)
})

test('authority: an import never replaces a newer CA key', async (t) => {
  const clock = new StepClock()
  const root = await opened(t, rootOf({ clock }))
  const identity = identityDirectory(root.directory)
  const when = { wallMs: clock.wallMs(), overlapMs: HOUR_MS }
  const first = await exportAuthority(identity)
  await rotateAuthority({ random }, identity, when)
  const second = await exportAuthority(identity)
  await importAuthority(identity, second, stay)
  const refused = {
    code: 'MESH0604',
    message: 'the CA key was replaced after this was exported',
    hints: ['the key that signs now is there: mesh-node authority export'],
  }
  await assert.rejects(importAuthority(identity, first, stay), refused)
  assert.equal(await exportAuthority(identity), second)
  // A different successor of the same key is rejected too.
  const other = await opened(t, rootOf({ clock }))
  const there = identityDirectory(other.directory)
  await rm(join(there, 'authority'))
  await importAuthority(there, first, stay)
  await rotateAuthority({ random }, there, when)
  await assert.rejects(importAuthority(there, second, stay), refused)
  // A successor of the current key is accepted.
  await rm(join(there, 'authority'))
  await importAuthority(there, second, stay)
  await rotateAuthority({ random }, identity, when)
  await importAuthority(there, await exportAuthority(identity), stay)
  assert.deepEqual(await readAuthority(there), await readAuthority(identity))
})
