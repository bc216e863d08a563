/** Logins and bearer tokens over more time than one certificate lasts. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { Client } from '../../../src/client/api/client.ts'
import { readLogin, writeLogin } from '../../../src/client/remote/login-file.ts'
import { SignedHttpsTransport } from '../../../src/client/remote/signed-https-transport.ts'
import {
  CreateBearerTokenResponse,
  RenewCertificateResponse,
  WhoAmI,
} from '../../../src/wire/api/members.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { ask, contextOf, memberOf, ownClient, startNode } from '../nodes-here.ts'

const DAY_MS = 24 * 3600_000

test('renewal: an actively used login and its bearer tokens keep working after the original certificate expires', async (t) => {
  using home = temporaryDirectory()
  const system = systemClock()
  let day = 0
  const clock: Clock = { ...system, wallMs: () => system.wallMs() + day * DAY_MS }
  const context = { ...contextOf({ HOME: home.path }), clock }
  const root = await startNode(t, 'root', { clock })
  const own = await ownClient(t, root)
  await writeLogin(context.env, await memberOf(t, root, 'ann', 'client'))
  const idle = await memberOf(t, root, 'bob', 'client')
  const asAnn = async <T>(use: (client: Client) => Promise<T>): Promise<T> => {
    const login = (await readLogin(context.env)) ?? assert.fail()
    using client = new Client(context, await SignedHttpsTransport.open(context, login, undefined), {
      patienceMs: 0,
    })
    return await use(client)
  }
  const ttlMs = 30 * DAY_MS
  const ofRoot = async () =>
    (await own.send(CreateBearerTokenResponse, 'POST', '/api/passes', { ttlMs })).pass

  const certificate = Buffer.from(idle.certificate).toString('base64')
  await assert.rejects(
    asAnn((ann) => ann.send(RenewCertificateResponse, 'POST', '/api/renewals', { certificate })),
    { code: 'MESH0603' },
  )

  day = 9
  const passes = [await ofRoot(), await asAnn((ann) => ann.pass(ttlMs))]
  day = 38
  for (const pass of passes) {
    const { status, text } = await ask(`${root.https}/api/whoami`, {
      headers: { authorization: `Bearer ${pass}` },
    })
    assert.equal(status, 200, text)
  }
  for (day of [38, 60, 85]) {
    // The root renews its own certificate for this token, without waiting for its timer.
    await ofRoot()
    assert.equal((await asAnn((ann) => ann.json(WhoAmI, '/api/whoami'))).user, 'ann')
  }
  assert.deepEqual(context.printed, [])

  // A command that outlasts its certificate, as on a suspended laptop, renews it too.
  await asAnn(async (ann) => {
    day = 200
    await ofRoot()
    assert.equal((await ann.json(WhoAmI, '/api/whoami')).user, 'ann')
  })
  day = 431
  await assert.rejects(SignedHttpsTransport.open(context, idle, undefined), { code: 'MESH0114' })
})
