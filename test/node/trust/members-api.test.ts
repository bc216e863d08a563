/** Tests of creating join tokens through the root's API from anywhere in the mesh. */
import assert from 'node:assert/strict'
import { rm } from 'node:fs/promises'
import { test } from 'node:test'
import type { UserCall } from '../../../src/node/coordinator/calls/user-call.ts'
import { decodeJoinToken } from '../../../src/wire/trust/join-token.ts'
import { ROLES } from '../../../src/wire/trust/roles.ts'
import { makeBoxKeys, unseal } from '../../../src/wire/trust/sealed-box.ts'
import { membersApiOf, registrarOf, rootOf } from './meshes.ts'
import { CreateTokenRequest } from '../../../src/wire/api/members.ts'

const orderOf = (roles: readonly string[], addresses?: readonly string[]) =>
  CreateTokenRequest.parse({ roles, tags: [], ttlMs: 60_000, uses: 1, addresses })
const callTo = (query: string): UserCall => ({
  verb: 'POST',
  path: `/api/tokens${query}`,
  body: '',
  principal: { user: 'ann', roles: ROLES, tags: [] },
  hops: 2,
})

test('members-api: a join token is encrypted for the caller, so relays cannot read it', async (t) => {
  const root = await rootOf()
  t.after(async () => {
    await root.trust[Symbol.asyncDispose]()
    await rm(root.directory, { recursive: true, force: true })
  })
  const api = membersApiOf(root)
  const order = orderOf(['operator'])
  await assert.rejects(api.createToken(order, callTo('')), { code: 'MESH0210' })
  assert.deepEqual(registrarOf(root.trust).tokens, [])

  const keys = makeBoxKeys()
  const key = Buffer.from(keys.publicKey).toString('base64url')
  const made = await api.createToken(order, callTo(`?key=${key}`))
  const token = Buffer.from(unseal(Buffer.from(made.sealed, 'base64'), keys)).toString()
  const { secret } = decodeJoinToken(token)
  const told = JSON.stringify(made)
  for (const encoding of ['hex', 'base64', 'base64url'] as const)
    assert(!told.includes(Buffer.from(secret).toString(encoding)))
  assert(!told.includes(token))
})

test('members-api: warns only about a token that other machines cannot use', async (t) => {
  const root = await rootOf()
  t.after(async () => {
    await root.trust[Symbol.asyncDispose]()
    await rm(root.directory, { recursive: true, force: true })
  })
  const addresses = ['/ip4/127.0.0.1/tcp/7421']
  const api = membersApiOf(root, { addresses })
  const key = Buffer.from(makeBoxKeys().publicKey).toString('base64url')
  const noticesFor = async (named?: readonly string[], at = api): Promise<readonly string[]> => {
    const made = await at.createToken(orderOf(['worker'], named), callTo(`?key=${key}`))
    return made.notices
  }
  assert.match((await noticesFor()).join(), /^only this machine reaches .* start it with --listen/)
  // The root already listens externally, but its machine has no network.
  const open = membersApiOf(root, { addresses, isForOthers: { nodes: true, http: true } })
  assert.match((await noticesFor(undefined, open)).join(), /^only this machine .* no address/)
  // A port of the machine that joins is forwarded to the root.
  assert.deepEqual(await noticesFor(['127.0.0.1']), [])
})

test('members-api: a token accepts the usual IPv6 notations, but no link-local addresses', async (t) => {
  const root = await rootOf()
  t.after(async () => {
    await root.trust[Symbol.asyncDispose]()
    await rm(root.directory, { recursive: true, force: true })
  })
  const api = membersApiOf(root, {
    addresses: ['/ip6/fd00::7/tcp/7421'],
    http: 'https://[fe80::7%eth0]:7420',
  })
  const keys = makeBoxKeys()
  const key = Buffer.from(keys.publicKey).toString('base64url')
  const placesFor = async (...addresses: readonly string[]) => {
    const named = addresses.length === 0 ? undefined : addresses
    const made = await api.createToken(orderOf(['worker'], named), callTo(`?key=${key}`))
    return decodeJoinToken(Buffer.from(unseal(Buffer.from(made.sealed, 'base64'), keys)).toString())
      .places
  }
  assert.deepEqual(await placesFor(), [['fd00::7', 7421, 0]])
  assert.deepEqual(await placesFor('fd00::8', '[fd00::9]'), [
    ['fd00::8', 7421, 0],
    ['fd00::9', 7421, 0],
  ])
  assert.deepEqual(await placesFor('[fd00::8]:1'), [['fd00::8', 1, 0]])
  await assert.rejects(placesFor('[fe80::7%eth0]:7421'), {
    code: 'MESH0002',
    message: /link-local/,
  })
})
