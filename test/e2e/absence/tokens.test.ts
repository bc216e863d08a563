/** Tokens expire, and `mesh status` warns beforehand about those in use. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { ask } from '../../node/nodes-here.ts'
import { Site } from './site.ts'

test('tokens: the status names tokens in use that expire soon, and the token of an autoscaler lasts a year', async () => {
  await using site = new Site()
  const root = await site.startRoot()
  const pass = (...flags: string[]): Promise<string> => root.mesh('token', 'pass', ...flags)
  const call = async (token: string, path = '/api/autoscale', method = 'GET'): Promise<number> =>
    (
      await ask(`https://${root.http}${path}`, {
        method,
        headers: { authorization: `Bearer ${token}` },
      })
    ).status
  const noticesAfter = async (days: number, ...used: string[]): Promise<string[]> => {
    site.calendar.pass(days)
    await root.untilRenewed(root)
    for (const token of [...used, await pass()]) assert.equal(await call(token), 200)
    const { notices = [] } = await root.status()
    return notices.map((text) => text.replace(/ is in use .*/, '').replace(/t-\w+/, 'ID'))
  }

  const keda = await pass('--cache', 'mesh.autoscale', '--name', 'keda')
  assert.equal(await call(keda, '/api/autoscale', 'POST'), 403)
  assert.equal(await call(keda, '/api/nodes'), 403)
  assert.equal(await call(await pass('--cache', 'mesh.nix', '--ttl', '500d')), 401)
  await pass('--cache', 'mesh.autoscale', '--name', 'unused')
  const script = await pass('--ttl', '28d')
  await root.token('--ttl', '30d', '--uses', '9')
  await site.join(root, 'single', '--ttl', '30d')
  await site.join(root, 'first-of-many', '--ttl', '30d', '--uses', '9')
  const ci = await site.add('ci')
  ci.env['MESH_TOKEN'] = await root.token('--ttl', '30d', '--role', 'client')
  await ci.mesh('whoami')

  const joinTokens = ['the join token ID', 'the join token ID']
  assert.deepEqual(await noticesAfter(0, keda, script), [])
  assert.deepEqual(await noticesAfter(21, keda, script), [
    'a bearer token of root/local',
    ...joinTokens,
  ])
  assert.deepEqual(await noticesAfter(4), joinTokens)
  assert.deepEqual(await noticesAfter(335, keda), ['the token keda for mesh.autoscale'])
  assert.notEqual(await call(script), 200)
  assert.match((await ci.tryMesh('whoami')).stderr, /this join token expired/)

  const [, id = ''] = /mesh token revoke (\S+)/.exec(await root.mesh('status')) ?? []
  await root.mesh('token', 'revoke', id)
  assert.deepEqual(await noticesAfter(0), [])
  assert.equal(await call(keda), 401)
})
