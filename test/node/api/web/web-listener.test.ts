/** Browser and script access over TCP: logins, cookies and cross-site protection. */
import assert from 'node:assert/strict'
import { readFile, stat, writeFile } from 'node:fs/promises'
import { connect, Socket } from 'node:net'
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import { text as textOf } from 'node:stream/consumers'
import { test, type TestContext } from 'node:test'
import { systemRandom } from '../../../../src/base/random.ts'
import { openTlsIdentity } from '../../../../src/node/blobs/tls-identity.ts'
import { BlobAccessGate } from '../../../../src/node/blobs/gate.ts'
import { openPublicServer } from '../../../../src/node/api/public-server.ts'
import {
  bearerTokenPath,
  openWebAuthenticator,
} from '../../../../src/node/api/web/web-authenticator.ts'
import { WebListener } from '../../../../src/node/api/web/listener.ts'
import { RootLogins } from '../../../../src/node/api/web/root-logins.ts'
import { BrowserSessions } from '../../../../src/node/api/web/sessions.ts'
import {
  CallerAuthenticator,
  type Caller,
} from '../../../../src/node/trust/caller-authenticator.ts'
import { permissionsOfCertificate } from '../../../../src/node/trust/peer-permissions.ts'
import { Problem } from '../../../../src/wire/api/api.ts'
import { sha256 } from '../../../../src/wire/core/digest.ts'
import { verifyCertificateSignature } from '../../../../src/wire/trust/certificate.ts'
import { BEARER_TOKEN_PREFIX } from '../../../../src/wire/trust/proof.ts'
import { TrustState } from '../../../../src/wire/trust/trust-state.ts'
import { log, StepClock, temporaryDirectory } from '../../../store/support.ts'
import { signerOf } from '../../../wire/samples.ts'
import { certify, FIRST, HOUR_MS, MEMBER, REVOCATION, say } from '../../../wire/trust/samples.ts'
import { ask, type Answer, type Question } from '../../nodes-here.ts'

const ROOT = signerOf('root')
const MINUTE_MS = 60_000
const SUBJECT = sha256('POST /api/jobs/j-1/hold\n')
const random = systemRandom()
/** Opens a root's web listener with test users and a manual clock. */
async function openPort(t: TestContext, proxied?: string, allowsPlain = false) {
  const clock = new StepClock()
  const place = temporaryDirectory()
  const directory = place.path
  const trustState = new TrustState(FIRST.peerId)
  const principalsOf = (
    signer = ROOT,
    name = 'root',
    certificate = certify({ holder: ROOT.peerId, name }),
  ) =>
    new CallerAuthenticator({
      clock,
      random,
      signer,
      name,
      trustState,
      certificate: () => certificate,
      standingOf: () => undefined,
      own: () => permissionsOfCertificate(verifyCertificateSignature(certificate)),
    })
  const authenticator = principalsOf()
  const sessions = await BrowserSessions.open({ clock, random, log, authenticator }, directory)
  const access = await openWebAuthenticator({ authenticator, sessions, random }, { directory })
  const tls = await openTlsIdentity({ clock, random }, { directory, peerId: ROOT.peerId })
  const programs = {
    find: (): Promise<{ path: string; sizeBytes: number }> => assert.fail('nobody installs'),
  }
  const web = new WebListener({
    logins: new RootLogins({
      clock,
      authenticator,
      sessions,
      ask: () => assert.fail('no visitor logs in'),
    }),
    clock,
    log,
    access,
    sessions,
    signer: ROOT,
    server: tls.digest,
    programs,
    peerAuthorizer: { answer: () => assert.fail('nobody greets') },
  })
  web.api = { own: () => assert.fail(), tcp: (_, response) => response.end('the API') }
  const gate = new BlobAccessGate(
    { clock, tokens: { issuer: undefined, first: Promise.resolve() }, isRevoked: () => false },
    { isOpen: false, peerId: '' },
  )
  const server = await openPublicServer(
    {
      clock,
      log,
      gate,
      web,
      proxied,
      allowsPlain,
      cas: async (_, response) => response.end('a blob').writableEnded,
      metrics: async () => '',
      failing: () => [],
    },
    { listen: { host: '127.0.0.1', port: 0 }, tls },
  )
  t.after(async () => {
    await server[Symbol.asyncDispose]()
    place[Symbol.dispose]()
  })
  const { port } = server.address
  const url = `http://127.0.0.1:${port}`
  const login = (code: string, base = url): Promise<Answer> =>
    ask(`${base}/login`, { method: 'POST', body: code })
  return {
    clock,
    trustState,
    access,
    sessions,
    authenticator,
    directory,
    port,
    url,
    login,
    programs,
    https: `https://127.0.0.1:${port}`,
    ann: principalsOf(MEMBER, 'ann', certify({ name: 'ann', roles: ['client'] })),
    get: (path: string, question: Question = {}) => ask(`${url}${path}`, question),
  }
}

const codeOf = ({ text }: Answer): string => Problem.parse(JSON.parse(text)).code
const cookieOf = ({ headers }: Answer): string => headers['set-cookie']?.[0] ?? ''
/** Returns request options that send the response's cookie back. */
const held = (answer: Answer): Question => ({
  headers: { cookie: cookieOf(answer).split(';')[0] ?? '' },
})

test('web-listener: a login link works once and expires after five minutes', async (t) => {
  const port = await openPort(t)
  const by = { principal: port.authenticator.local }
  const code = await port.sessions.invite(by)
  port.clock.step(5 * MINUTE_MS)
  const first = await port.login(code)
  assert.equal(first.status, 200)
  const again = await port.login(code)
  assert.deepEqual([again.status, codeOf(again)], [403, 'MESH0111'])
  const late = await port.sessions.invite(by)
  port.clock.step(5 * MINUTE_MS + 1)
  assert.equal((await port.login(late)).status, 403)
  assert.equal((await port.get('/', held(first))).status, 200)
})

test('web-listener: the cookie is HttpOnly and SameSite=Strict, and Secure over TLS', async (t) => {
  const port = await openPort(t)
  const invite = () => port.sessions.invite({ principal: port.authenticator.local })
  const plain = cookieOf(await port.login(await invite()))
  const attributes = '; Path=/; HttpOnly; SameSite=Strict; Max-Age=43200'
  assert.match(plain, new RegExp(`^mesh_[0-9a-f]{8}=[\\w-]{43}${attributes}$`))
  const secure = cookieOf(await port.login(await invite(), port.https))
  assert.match(secure, new RegExp(`^mesh_[0-9a-f]{8}=[\\w-]{43}${attributes}; Secure$`))
})

test('web-listener: a session ends after twelve hours, at logout, or when its member is revoked', async (t) => {
  const port = await openPort(t)
  const page = async (login: Answer): Promise<number> => (await port.get('/', held(login))).status
  const enter = async (by: Caller): Promise<Answer> => port.login(await port.sessions.invite(by))
  const local = await enter({ principal: port.authenticator.local })
  const other = await enter({ principal: port.authenticator.local })
  assert.equal((await port.get('/logout', { ...held(other), method: 'POST' })).status, 303)
  assert.deepEqual([await page(local), await page(other)], [200, 303])
  const pass = port.ann.prove({ principal: port.ann.node }, { subject: null }, 12 * HOUR_MS)
  const ann = await enter({ proof: pass })
  assert.equal(await page(ann), 200)
  port.trustState.take([say(REVOCATION)])
  assert.deepEqual([await page(ann), await page(local)], [303, 200])
  port.clock.step(12 * HOUR_MS + 1)
  assert.equal(await page(local), 303)
})

test('web-listener: the content security policy forbids foreign scripts and framing', async (t) => {
  const port = await openPort(t)
  const login = await port.login(
    await port.sessions.invite({ principal: port.authenticator.local }),
  )
  for (const answer of [await port.get('/login'), await port.get('/', held(login)), login]) {
    const { headers } = answer
    assert.equal(
      headers['content-security-policy'],
      "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    )
    assert.equal(headers['x-content-type-options'], 'nosniff')
    assert.equal(headers['referrer-policy'], 'same-origin')
    assert.equal(headers['cache-control'], 'no-store')
    assert(
      !/<script(?! src="\/login\.js">| type="module" src="\/app\.js\?\w+">)|<\w[^>]* on\w+=|<style| style=/.test(
        answer.text,
      ),
    )
  }
})

test('web-listener: the redirect to the login page preserves the requested path', async (t) => {
  const port = await openPort(t)
  const places = ['/requests/r-abcdef1', '/jobs/j-1?x=1', '/nodes/ci-a', '/']
  const found = await Promise.all(
    places.map(async (path) => (await port.get(path)).headers.location),
  )
  const to = places.slice(0, 3).map((path) => `/login?to=${encodeURIComponent(path)}`)
  assert.deepEqual(found, [...to, '/login'])
})

test('web-listener: versioned assets are cached as immutable and sent compressed', async (t) => {
  const port = await openPort(t)
  const { text } = await port.get('/login')
  const [style = ''] = /\/app\.css\?\w+/.exec(text) ?? []
  const kept = await port.get(style)
  assert.equal(kept.headers['cache-control'], 'public, max-age=31536000, immutable')
  assert.equal((await port.get('/app.css?other')).headers['cache-control'], 'no-store')
  const sizeOf = async (accepted: string) => {
    const { headers } = await port.get('/app.js', { headers: { 'accept-encoding': accepted } })
    return [headers['content-encoding'], Number(headers['content-length'])] as const
  }
  const sizes = [await sizeOf(''), await sizeOf('gzip'), await sizeOf('gzip, br')] as const
  assert.deepEqual(
    sizes.map(([encoding]) => encoding),
    [undefined, 'gzip', 'br'],
  )
  assert(sizes[0][1] > 2 * sizes[1][1] && sizes[1][1] > sizes[2][1], JSON.stringify(sizes))
  // The size budget, so that the page loads quickly on a slow link.
  assert(sizes[1][1] < 120_000)
})

test('web-listener: sessions survive a restart, unless logged out or stored in an unknown format', async (t) => {
  const port = await openPort(t)
  const enter = async () =>
    port.login(await port.sessions.invite({ principal: port.authenticator.local }))
  const [stays, leaves] = [held(await enter()), held(await enter())]
  const ann = { proof: port.ann.prove({ principal: port.ann.node }, { subject: null }, HOUR_MS) }
  const member = held(await port.login(await port.sessions.invite(ann)))
  await port.get('/logout', { ...leaves, method: 'POST' })
  await port.sessions.written()
  const deps = { clock: port.clock, random, log, authenticator: port.authenticator }
  const again = await BrowserSessions.open(deps, port.directory)
  const find = ({ headers }: Question) => again.find(String(headers?.['cookie']))
  assert.equal(find(stays)?.principal?.user, 'root/local')
  assert.equal(find(leaves), undefined)
  assert.deepEqual(find(member), ann)
  await writeFile(join(port.directory, 'browsers.json'), '{"v":2}')
  assert.equal(
    (await BrowserSessions.open(deps, port.directory)).find(String(stays.headers?.['cookie'])),
    undefined,
  )
})

test('web-listener: a foreign Host or Origin is rejected even with a valid session', async (t) => {
  const port = await openPort(t)
  const login = await port.login(
    await port.sessions.invite({ principal: port.authenticator.local }),
  )
  const { headers } = held(login)
  const own = `127.0.0.1:${port.port}`
  const cases: [headers: Record<string, string>, status: number][] = [
    [{}, 200],
    [{ host: `localhost:${port.port}` }, 200],
    [{ host: 'evil.example' }, 403],
    [{ host: `127.0.0.1.evil.example:${port.port}` }, 403],
    [{ origin: `http://${own}` }, 200],
    [{ origin: `https://${own}` }, 403],
    [{ origin: 'http://127.0.0.1:1' }, 403],
    [{ origin: 'http://evil.example' }, 403],
    [{ origin: 'null' }, 403],
  ]
  for (const path of ['/', '/api/top'])
    for (const [more, status] of cases) {
      const answer = await port.get(path, { headers: { ...headers, ...more } })
      assert.equal(answer.status, status, `${path} ${JSON.stringify(more)}`)
    }
})

test('web-listener: behind a reverse proxy its host and origin are accepted, but blob reads are denied', async (t) => {
  const proxied = 'https://mesh.example:8443'
  const port = await openPort(t, proxied)
  const host = 'mesh.example'
  const code = await port.sessions.invite({ principal: port.authenticator.local })
  const login = await ask(`${port.url}/login`, {
    method: 'POST',
    body: code,
    headers: { host, origin: proxied },
  })
  assert.match(cookieOf(login), /; Secure$/)
  const { headers } = held(login)
  const statusOf = async (path: string, more: Record<string, string>): Promise<number> =>
    (await port.get(path, { headers: more })).status
  const cases: [headers: Record<string, string>, status: number][] = [
    [{ host }, 200],
    [{ host: 'Mesh.example:8443', origin: proxied }, 200],
    [{ host, origin: 'https://mesh.example' }, 403],
    [{ host, origin: 'https://evil.example' }, 403],
    [{ host: 'evil.example', origin: proxied }, 403],
    // Without the proxy's Host, its visitors would look like local clients.
    [{ origin: proxied }, 403],
    [{ origin: port.url }, 200],
  ]
  for (const [more, status] of cases)
    assert.equal(await statusOf('/api/top', { ...headers, ...more }), status, JSON.stringify(more))
  const blob = `/cas/${sha256('a blob')}`
  // A client of the proxy can send any Host header.
  const passedOn = { host: 'localhost', 'x-forwarded-for': '192.0.2.7' }
  assert.deepEqual(
    [await statusOf(blob, { host }), await statusOf(blob, passedOn), await statusOf(blob, {})],
    [403, 403, 200],
  )
})

test('web-listener: errors behind a misconfigured reverse proxy name the setting to change', async (t) => {
  const origin = 'https://mesh.example'
  const refusal = async (proxied: string | undefined, headers: Record<string, string>) => {
    const answer = await (await openPort(t, proxied)).get('/login', { headers })
    assert.equal(answer.status, 403)
    return answer.text
  }
  assert.match(await refusal(undefined, { host: 'mesh.example' }), /mesh\.example.*--http-url/)
  assert.match(
    await refusal(origin, { origin }),
    /pages of https:\/\/mesh\.example.*header Host: mesh\.example/,
  )
  const socket = connect((await openPort(t, origin)).port, '127.0.0.1')
  socket.write('GET /login HTTP/1.0\r\nhost: mesh.example\r\n\r\n')
  assert.match(await textOf(socket), /^HTTP\/1\.1 505 .*proxy_http_version 1\.1/s)
})

test('web-listener: the bearer token file authenticates the local user and is regenerated at each start', async (t) => {
  const port = await openPort(t)
  const path = bearerTokenPath(port.directory)
  assert.equal((await stat(path)).mode & 0o777, 0o600)
  const bearer = (await readFile(path, 'utf8')).trim()
  const userOf = (text: string) => {
    const request = { headers: { authorization: text } }
    return port.access.askerOf(request, SUBJECT, 'order').principal?.user
  }
  assert.equal(userOf(`Bearer ${bearer}`), 'root/local')
  assert.throws(() => userOf(''), { code: 'MESH0603', message: 'over TCP this requires a login' })
  const message = 'the token in the header authorization is not known here'
  for (const text of ['Bearer', `Bearer ${bearer}x`, `Basic ${bearer}`, `Bearer ${'A'.repeat(43)}`])
    assert.throws(() => userOf(text), { code: 'MESH0603', message })
  await openWebAuthenticator(
    { authenticator: port.authenticator, sessions: port.sessions, random },
    { directory: port.directory },
  )
  assert.notEqual((await readFile(path, 'utf8')).trim(), bearer)
})

test('web-listener: a bearer token acts as the member who created it until it expires', async (t) => {
  const port = await openPort(t)
  const proof = port.ann.prove({ principal: port.ann.node }, { subject: null }, HOUR_MS)
  const authorization = `Bearer ${BEARER_TOKEN_PREFIX}${Buffer.from(proof).toString('base64url')}`
  const asker = () => port.access.askerOf({ headers: { authorization } }, SUBJECT, 'order')
  assert.deepEqual(asker().principal, {
    user: 'ann',
    holder: MEMBER.peerId,
    roles: ['client'],
    tags: ['arm-lab', 'release'],
  })
  port.clock.step(HOUR_MS + 5 * MINUTE_MS + 1)
  assert.throws(asker, { code: 'MESH0603', message: 'the signature of ann has expired' })
  assert.throws(
    () => port.access.askerOf({ headers: { authorization: 'x'.repeat(9_000) } }, SUBJECT, 'order'),
    { code: 'MESH0603', message: 'the header authorization is too long' },
  )
})

test('web-listener: too many login attempts get 429 with Retry-After', async (t) => {
  const port = await openPort(t)
  const guess = () => port.login('guess')
  for (let n = 0; n < 200; n++) assert.equal((await guess()).status, 403)
  const refused = await guess()
  assert.deepEqual([refused.status, refused.headers['retry-after']], [429, '1'])
  assert.equal(codeOf(refused), 'MESH0605')
  // Failed logins from this address do not block its other requests.
  assert.equal((await port.get('/login')).status, 200)
  port.clock.step(1_000)
  assert.equal((await guess()).status, 403)
})

test('web-listener: remote plain HTTP is rejected with a hint to use https', async (t) => {
  const outer = Object.values(networkInterfaces())
    .flatMap((list) => list ?? [])
    .find(({ internal, family }) => !internal && family === 'IPv4')?.address
  if (outer === undefined) {
    t.skip('this machine has no address but loopback')
    return
  }
  const port = await openPort(t)
  const ofProxy = { localAddress: outer, headers: { host: 'mesh.example' } }
  for (const allowsPlain of [false, true]) {
    const endpoint = await openPort(t, 'https://mesh.example', allowsPlain)
    assert.equal((await endpoint.get('/login', ofProxy)).status, allowsPlain ? 200 : 421)
  }
  for (const path of ['/', '/login', '/api/top']) {
    const refused = await port.get(path, { localAddress: outer })
    assert.deepEqual(
      [refused.status, refused.text],
      [421, 'logins and the API take https on the same port\n'],
    )
    assert.notEqual((await ask(`${port.https}${path}`, { localAddress: outer })).status, 421)
  }
})

test('web-listener: the idle timeout does not end a download while the program is packed', async (t) => {
  const port = await openPort(t)
  const path = join(port.directory, 'program')
  await writeFile(path, 'mesh')
  const { mock } = t.mock.method(Socket.prototype, 'setTimeout')
  port.programs.find = async () => {
    const socket = mock.calls.findLast((call) => call.arguments[0] === MINUTE_MS)?.this
    assert(socket instanceof Socket)
    socket.emit('timeout')
    return { path, sizeBytes: 4 }
  }
  assert.equal((await port.get('/install/x86_64')).text, 'mesh')
})
