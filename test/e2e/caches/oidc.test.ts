/** Tokens of a real OIDC issuer at an endpoint. */
import assert from 'node:assert/strict'
import { generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { Provider } from 'oidc-provider'
import { z } from 'zod'
import { RemoteClient } from '../../gateway/reapi/remote-client.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, tcp, until } from '../meshes.ts'
import { CacheClient, order, send, untilCache, untilReplicas } from './cache-client.ts'
import { OidcIssuer } from '../../../src/node/coordinator/login/oidc-issuer.ts'
import { ManualClock } from '../../node/manual-clock.ts'

const AUDIENCE = 'https://mesh.example'

/** Each start has a new key. A job asks for its token with the claims that a CI service would give it. */
async function startIssuer(port: number) {
  const url = `http://127.0.0.1:${port}`
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({
    format: 'jwk',
  })
  let claims = {}
  const provider = new Provider(url, {
    jwks: { keys: [key] },
    clients: [
      {
        client_id: 'job',
        client_secret: 'secret',
        grant_types: ['client_credentials'],
        redirect_uris: [],
        response_types: [],
      },
    ],
    ttl: { ClientCredentials: 300 },
    extraTokenClaims: () => claims,
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        enabled: true,
        getResourceServerInfo: (_, audience) => ({ audience, scope: '', accessTokenFormat: 'jwt' }),
      },
    },
  })
  provider.use(async (context, next) => {
    await next()
    context.set('cache-control', 'max-age=60')
  })
  const server = provider.listen(port, '127.0.0.1')
  await once(server, 'listening')
  return {
    url,
    async token(repository: string, ref: string, resource = AUDIENCE): Promise<string> {
      claims = { repository, ref }
      const headers = { 'content-type': 'application/x-www-form-urlencoded' }
      const form = new URLSearchParams({ grant_type: 'client_credentials', resource }).toString()
      const { body } = await send(
        `${url}/token`,
        { method: 'POST', auth: 'job:secret', headers },
        form,
      )
      return z.object({ access_token: z.string() }).parse(JSON.parse(String(body))).access_token
    },
    [Symbol.dispose]() {
      server.close().closeAllConnections()
    },
  }
}

test('oidc: tokens of the main branch can write, those of pull requests only read, and other repositories are denied', async (t) => {
  await using mesh = await openMesh(t)
  const port = await freePort()
  using issuer = await startIssuer(port)
  const config = join(mesh.directory, 'root.toml')
  const rule = (name: string, ref: string, rights: string): string =>
    `[[trust.oidc]]\nname = "${name}"\nissuer = "${issuer.url}/"\naudience = "${AUDIENCE}"\nclaims = { repository = "org/app", ref = "${ref}" }\n${rights}\n`
  const pulls = rule('pulls', 'refs/pull/*', 'read = ["main", "mesh.nix"]')
  const forks = rule('forks', 'refs/fork/*', 'submit = true\nisolation = "vm"')
  writeFileSync(
    config,
    rule('main', 'refs/heads/main', 'write = "main"\nsubmit = true') +
      pulls +
      forks +
      rule('brief', 'refs/brief', 'read = "main"\nmax-age = "0s"'),
  )
  const ofRoot = {
    name: 'root',
    role: 'root,worker',
    cpus: 1,
    isProcess: true,
    listen: tcp(await freePort()),
    args: ['--config', config],
  }
  let root = await mesh.start(ofRoot)
  await joinRoot(mesh, root, { name: 'edge', role: 'store' })
  const edge = await mesh.start({ name: 'edge', args: ['--endpoint'] })
  await order(root, 'caches/main', {})
  await untilReplicas(root, 'edge')
  const holder = (token: string) => new CacheClient(edge.file.http, { token })
  const remote = (token: string) =>
    new RemoteClient(edge.file.http ?? '', { authorization: `Bearer ${token}` })
  const main = await issuer.token('org/app', 'refs/heads/main')
  const pull = await issuer.token('org/app', 'refs/pull/7/merge')

  assert.deepEqual([await holder(main).put('k', 'v'), await holder(pull).put('k', 'w')], [200, 403])
  assert.equal(await holder(pull).get('k'), 'v')
  assert.match(String(await holder(pull).get('../../nix/nix-cache-info')), /^StoreDir/)
  await untilCache(root, 'the writer', ({ writers }) => writers[0]?.writer === 'oidc:main/job')
  {
    await using allowed = remote(main)
    const { stdout, message } = await allowed.run('echo built')
    assert.equal(stdout, 'built\n', message)
    await using refused = remote(pull)
    await assert.rejects(refused.run('echo built'), /may not read|only for caches/)
    await using confined = remote(await issuer.token('org/app', 'refs/fork/1'))
    const begun = await confined.begin(await confined.action('echo forked'))
    await until(
      'a job that waits for a virtual machine',
      async () =>
        JSON.stringify(await mesh.desk(root).jobs()).includes('isolation vm asked') || undefined,
    )
    await begun.giveUp()
  }

  const [head, claims] = main.split('.')
  const unsigned = Buffer.from('{"alg":"none"}').toString('base64url')
  for (const [token, reason] of [
    [await issuer.token('stranger/app', 'refs/heads/main'), /repository is "stranger\/app"/],
    [await issuer.token('org/app', 'refs/heads/main', 'https://other.example'), /aud is/],
    [await issuer.token('org/app', 'refs/brief'), /has expired/],
    [`${head}.${claims}.${pull.split('.')[2]}`, /signature verification failed/],
    [`${unsigned}.${claims}.`, /not valid/],
  ] as const) {
    const { status, body } = await holder(token).send('GET', 'k')
    assert.equal(status, 401)
    assert.match(String(body), reason)
  }

  issuer[Symbol.dispose]()
  using rotated = await startIssuer(port)
  assert.equal(
    await holder(await rotated.token('org/app', 'refs/pull/8/merge')).get('k'),
    'v',
    'a new key counts at once',
  )

  const unseen = await rotated.token('org/app', 'refs/pull/9/merge')
  rotated[Symbol.dispose]()
  await root.kill()
  assert.equal(await holder(main).put('root-down', 'v'), 200)
  writeFileSync(config, pulls)
  root = await mesh.start(ofRoot)
  await until(
    'the end of the removed rule',
    async () => (await holder(main).put('k', 'v')) === 401 || undefined,
  )
  assert.equal(
    await holder(pull).untilHit('k'),
    'v',
    'the root knows this token without its issuer',
  )
  assert.equal(await holder(unseen).get('k'), 404, 'an issuer that is down makes a miss')
})

test('oidc: a cached signing key past its max-age is used only while the issuer is down', async () => {
  const port = await freePort()
  using issuer = await startIssuer(port)
  const clock = new ManualClock(Date.now())
  const verifier = new OidcIssuer(clock, issuer.url)
  const token = await issuer.token('org/app', 'refs/heads/main')
  await verifier.verify(token)
  issuer[Symbol.dispose]()
  clock.step(61_000)
  await verifier.verify(token)
  using _ = await startIssuer(port)
  clock.step(11_000)
  await assert.rejects(verifier.verify(token), { code: 'MESH0607', message: /no applicable key/ })
})
