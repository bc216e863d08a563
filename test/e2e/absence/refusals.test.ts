/** The members whose expired certificates are not renewed, and how they get back in. */
import assert from 'node:assert/strict'
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { verifyProofSignature, BEARER_TOKEN_PREFIX } from '../../../src/wire/trust/proof.ts'
import { startEtcd } from '../../support/etcd.ts'
import { ask } from '../../node/nodes-here.ts'
import { lacks } from '../../support/needs.ts'
import { Site, type Machine } from './site.ts'

async function assertRefused(person: Machine, reason: RegExp): Promise<void> {
  const { code, stderr } = await person.tryMesh('whoami')
  assert.match(stderr, reason)
  assert.equal(code, 77)
}

test('refusals: revoked, forgotten and ephemeral members stay out, also after a restore of an older backup', async () => {
  await using site = new Site()
  const root = await site.startRoot()
  const ann = await site.logIn(root, 'ann')
  const revoked = await site.logIn(root, 'revoked')
  const forgotten = await site.logIn(root, 'forgotten')
  const ephemeral = await site.join(root, 'ephemeral', '--ephemeral', '--role', 'client')
  const ci = await site.add('ci')
  ci.env['MESH_TOKEN'] = await root.token('--role', 'client', '--ttl', '366d')
  await ci.mesh('whoami')
  const backup = join(root.home, 'mesh.backup')
  await root.mesh('backup', backup)
  await root.mesh('nodes', 'revoke', 'revoked')
  for (const name of ['revoked', 'forgotten', 'ann']) await root.mesh('nodes', 'forget', name)
  // A forgotten member that returns in time is an ordinary member again.
  await ann.mesh('whoami')

  await root.stop()
  site.calendar.pass(90)
  await root.start()
  await ann.mesh('whoami')
  await assertRefused(revoked, /MESH0113.*was revoked/)
  await assertRefused(forgotten, /MESH0114.*ran mesh nodes forget/)
  await ephemeral.start()
  await ephemeral.untilRefused(/the member is ephemeral/)
  await ephemeral.stop()

  await root.stop()
  rmSync(root.data, { recursive: true })
  await root.node('restore', backup)
  await root.start()
  await root.mesh('root', 'confirm-restore')
  await assertRefused(ci, /this join token was used/)
  for (const person of [revoked, forgotten])
    await assertRefused(person, /has not connected since the root was restored/)
  await ann.mesh('whoami')
  site.calendar.pass(90)
  await root.untilRenewed(root)
  await ann.mesh('whoami')

  await root.stop()
  site.calendar.pass(40)
  await root.node('authority', 'replace')
  await root.start()
  await assertRefused(ann, /from a CA key that does not sign for this mesh any more/)
})

test('refusals: neither a bearer token nor a used join token brings a forgotten member back', async () => {
  await using site = new Site()
  const root = await site.startRoot()
  const ann = await site.logIn(root, 'ann')
  const token = await ann.mesh('token', 'pass', '--ttl', '20d')
  const node = await site.add('node')
  const file = join(node.home, 'token')
  writeFileSync(file, await root.token('--role', 'client', '--ttl', '365d'))
  await node.start('--join-token-file', file)
  await node.untilConnected()
  await node.stop()
  const ci = await site.add('ci')
  ci.env['MESH_TOKEN'] = await root.token('--role', 'client', '--ttl', '365d')
  await ci.mesh('whoami')
  await ci.mesh('whoami')
  await root.mesh('nodes', 'forget', 'ann')
  await until('the node to be forgotten', async () =>
    (await root.tryMesh('nodes', 'forget', 'node')).code === 0 ? true : undefined,
  )

  site.calendar.pass(1)
  const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' }
  assert.equal((await ask(`https://${root.http}/api/nodes`, { headers })).status, 200)
  const proof = Buffer.from(token.slice(BEARER_TOKEN_PREFIX.length), 'base64url')
  const certificate = Buffer.from(verifyProofSignature(proof).certificate ?? []).toString('base64')
  const body = JSON.stringify({ certificate })
  const renewal = await ask(`https://${root.http}/api/renewals`, { method: 'POST', headers, body })
  assert.match(renewal.text, /only the key of ann renews/)
  assert.match(await root.mesh('members'), /^ann .* for 2\dd.*: an operator ran/m)

  site.calendar.pass(44)
  await root.untilRenewed(root)
  const listed = await root.mesh('members')
  assert.match(listed, /^node .* ended 15d.* no: an operator ran/m)
  assert.match(listed, /^ci-.* ended 15d.* for 38\dd/m)
  await assertRefused(ann, /MESH0114.*ran mesh nodes forget/)
  await node.start()
  await node.untilStatus('the refusal of its token', (status) =>
    JSON.stringify(status).includes('this join token was used'),
  )
  await ci.mesh('whoami')
  const joins = (await root.mesh('audit')).split('\n').filter((line) => / join /.test(line))
  assert.deepEqual(
    [/ ci-/, / node /].map((who) => joins.filter((line) => who.test(line)).length),
    [2, 1],
  )
})

test('refusals: a login that submits through another node has connected, and one that only has a token has not', async () => {
  await using site = new Site()
  const root = await site.startRoot()
  const store = await site.join(root, 'store', '--role', 'store')
  await store.start()
  await store.untilConnected()
  const ann = await site.logIn(root, 'ann')
  const bob = await site.logIn(root, 'bob')
  const headers = { authorization: `Bearer ${await bob.mesh('token', 'pass')}` }
  for (const name of ['ann', 'bob']) await root.mesh('nodes', 'forget', name)
  ann.env['MESH_NODE'] = store.http
  writeFileSync(join(ann.home, 'g.mesh.toml'), 'mesh = 1\n[derivation.a]\nbuilder = "/bin/true"\n')
  const id = await ann.mesh('submit', '--detach', 'g.mesh.toml')
  const cancel = `https://${store.http}/api/requests/${id}/cancel`
  assert.match((await ask(cancel, { method: 'POST', headers })).text, /MESH0603.*bob may not/)
  await store.stop()

  site.calendar.pass(45)
  await root.untilRenewed(root)
  ann.env['MESH_NODE'] = root.http
  await ann.mesh('whoami')
  await assertRefused(bob, /MESH0114.*ran mesh nodes forget/)
})

test('refusals: with renewal turned off, a node joins again once its token file has a valid token', async () => {
  await using site = new Site()
  const root = await site.startRoot('--renewal-grace', 'none')
  const node = await site.add('node')
  const file = join(node.home, 'token')
  writeFileSync(file, await root.token('--role', 'client'))
  await node.start('--join-token-file', file)
  for (const role of ['client', 'store']) {
    await node.stop()
    site.calendar.pass(31)
    await root.untilRenewed(root)
    await node.start()
    await node.untilRefused(/trust.renewal-grace is none/)
    writeFileSync(file, await root.token('--role', role))
    await root.untilRenewed(node)
    await root.untilStatus('the node', ({ nodes }) => nodes.ready === 2)
    assert.deepEqual((await node.status()).roles, [role])
  }
})

test(
  'refusals: a standby that takes over after 90 days knows from etcd who may return',
  { skip: lacks('etcd') },
  async () => {
    await using site = new Site()
    await using etcd = await startEtcd(site.directory, { count: 1 })
    const root = await site.startRoot('--etcd', etcd.urls.join())
    const standby = await site.join(root, 'standby', '--role', 'root,store')
    await standby.start()
    await until(
      'both roots',
      async () => (await root.mesh('root', 'ls')).includes('standby') || undefined,
    )
    const back = await site.join(root, 'back', '--role', 'client')
    const forgotten = await site.join(root, 'forgotten', '--role', 'client')
    await root.mesh('nodes', 'forget', 'forgotten')
    for (const machine of [standby, root]) await machine.stop()
    site.calendar.pass(90)
    for (const machine of [standby, back, forgotten]) await machine.start()
    await back.untilConnected()
    await forgotten.untilRefused(/ran mesh nodes forget/)
    await standby.stop()
  },
)
