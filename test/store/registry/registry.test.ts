/** The client for registries, against servers that misbehave. */
import assert from 'node:assert/strict'
import type { RequestListener } from 'node:http'
import { test, type TestContext } from 'node:test'
import * as fc from 'fast-check'
import type { Clock } from '../../../src/base/clock.ts'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { parseAuthChallenge } from '../../../src/store/registry/challenge.ts'
import {
  SsrfSafeHttpClient,
  type SsrfSafeHttpDeps,
} from '../../../src/store/registry/ssrf-safe-http-client.ts'
import { isPublicAddress } from '../../../src/store/registry/public-address.ts'
import { Repository } from '../../../src/store/registry/repository.ts'
import { resolveImage } from '../../../src/store/registry/resolve-image.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { serve, type TestServer } from '../../support/http-server.ts'
import { never, random } from '../support.ts'

const DIGEST = `sha256:${'0'.repeat(64)}`
const LOGIN = 'robot:open-sesame'

/** A test fixture whose servers are allowlisted by default, and whose clock records pauses instead of waiting. */
class Bench {
  readonly pausesMs: number[] = []
  readonly http: SsrfSafeHttpClient
  readonly #t: TestContext
  readonly #listed = new Set<string>()
  readonly #clock: Clock = {
    nowMs: () => 0,
    wallMs: () => 0,
    setTimer: (delayMs, fire) => {
      this.pausesMs.push(delayMs)
      const timer = setImmediate(fire)
      return { cancel: () => clearImmediate(timer) }
    },
  }

  constructor(t: TestContext, deps: Pick<SsrfSafeHttpDeps, 'resolve'> = {}) {
    this.#t = t
    this.http = new SsrfSafeHttpClient({ ...deps, isListed: (origin) => this.#listed.has(origin) })
    t.after(() => this.http[Symbol.asyncDispose]())
  }

  async server(listener: RequestListener, { isListed = true } = {}): Promise<TestServer> {
    const server = await serve(listener)
    this.#t.after(() => server[Symbol.dispose]())
    if (isListed) this.#listed.add(server.origin)
    return server
  }

  repository({ origin }: Pick<TestServer, 'origin'>): Repository {
    const place = { origin, name: 'team/app', login: Buffer.from(LOGIN) }
    return new Repository({ clock: this.#clock, random, http: this.http }, place, never)
  }

  async read(server: Pick<TestServer, 'origin'>): Promise<string> {
    return Buffer.from(await collectBytes(this.repository(server).blob(DIGEST), 1_000)).toString()
  }
}

const answering =
  (status: number, headers: Record<string, string> = {}, body = ''): RequestListener =>
  (_request, response) =>
    response.writeHead(status, headers).end(body)

/** The last listener answers all further requests. */
const inTurn = (...listeners: RequestListener[]): RequestListener => {
  let count = 0
  return (request, response) => (listeners[count++] ?? listeners.at(-1))?.(request, response)
}

const bearer = ({ origin }: TestServer): RequestListener =>
  answering(401, { 'www-authenticate': `Bearer realm="${origin}/token",service="s"` })
const loginsAt = ({ requests }: TestServer): unknown[] =>
  requests.map(({ headers }) => headers.authorization)

test('registry: addresses of the machine and of its networks are not public', () => {
  const own = ['8.1.2.3/24', '2a00:1::5/64']
  const inner = `0.0.0.0 127.0.0.2 10.1.2.3 172.31.0.1 192.168.1.1 169.254.1.1 100.64.0.1 224.0.0.1 8.1.2.200
    :: ::1 fe80::1 fd00::1 ::ffff:127.0.0.1 ::ffff:a00:1 64:ff9b::a00:1 2002:a00:1:: 2a00:1::9 name`
  for (const address of inner.split(/\s+/)) assert(!isPublicAddress(address, own), address)
  for (const address of ['8.1.3.1', '172.32.0.1', '2a00:2::1', '64:ff9b::801:301'])
    assert(isPublicAddress(address, own), address)
})

test('registry: parses Bearer and Basic authentication challenges', async () => {
  const challenge = parseAuthChallenge(
    'Basic realm="r", Bearer realm="https://auth.test/t?a=1",service=reg,scope="repository:a/b:pull"',
    'a/b',
  )
  assert.equal(
    challenge?.scheme === 'bearer' && decodeURIComponent(challenge.url.href),
    'https://auth.test/t?a=1&service=reg&scope=repository:a/b:pull',
  )
  assert.deepEqual(parseAuthChallenge('basic realm="r"', 'a'), { scheme: 'basic' })
  assert.equal(parseAuthChallenge('Negotiate', 'a'), undefined)
  await fc.assert(
    fc.property(fc.string(), (text) => void parseAuthChallenge(`Bearer realm=${text}`, 'a')),
  )
})

test('registry: no redirect, token service or DNS name can reach a private server that is not on the allowlist', async (t) => {
  const { no_proxy: before } = process.env
  process.env['no_proxy'] = '*'
  t.after(() => {
    if (before === undefined) delete process.env['no_proxy']
    else process.env['no_proxy'] = before
  })
  // The name has no address when it is checked, and one of this machine when the socket connects.
  let lookupCount = 0
  const resolve = async () => (lookupCount++ === 0 ? [] : [{ address: '127.0.0.1', family: 4 }])
  const bench = new Bench(t, { resolve })
  const inner = await bench.server(answering(200), { isListed: false })
  const { port } = new URL(inner.origin)
  const hosts = ['changing.test', '127.0.0.1', '2130706433', '[::ffff:127.0.0.1]']
  for (const location of [inner.origin, ...hosts.map((host) => `https://${host}:${port}/`)]) {
    const registry = await bench.server(answering(307, { location }))
    await assert.rejects(bench.read(registry), { code: 'MESH0610' }, location)
  }
  await assert.rejects(bench.read(await bench.server(bearer(inner))), { code: 'MESH0610' })
  assert.equal(inner.requests.length, 0)
})

test('registry: a registry that is not on the allowlist cannot direct requests to a server that is', async (t) => {
  const bench = new Bench(t)
  const listed = await bench.server(answering(200))
  const asking = bench.http.request(new URL(listed.origin), {
    registry: 'https://registry.test',
    method: 'GET',
    headers: {},
    authorization: undefined,
    signal: never,
  })
  await assert.rejects(asking, { code: 'MESH0610', message: /leads to the internal server/ })
  assert.equal(listed.requests.length, 0)
})

test('registry: credentials are not sent to a redirect target, even on a 401', async (t) => {
  const bench = new Bench(t)
  const basic = answering(401, { 'www-authenticate': 'Basic realm="r"' })
  const files = await bench.server(basic)
  const registry = await bench.server(inTurn(basic, answering(307, { location: files.origin })))
  await assert.rejects(bench.read(registry), { code: 'MESH0609' })
  assert.deepEqual(loginsAt(registry), [undefined, `Basic ${btoa(LOGIN)}`])
  assert.deepEqual(loginsAt(files), [undefined])
})

test('registry: a rejected token or a redirect loop fails the pull', async (t) => {
  const bench = new Bench(t)
  const service = await bench.server(answering(200, {}, '{"access_token":"t"}'))
  const registry = await bench.server(bearer(service))
  await assert.rejects(bench.read(registry), { code: 'MESH0609' })
  assert.deepEqual(loginsAt(registry), [undefined, 'Bearer t'])
  const circle = await bench.server(answering(302, { location: '/again' }))
  await assert.rejects(bench.read(circle), { code: 'MESH0508', message: /more than 5 times/ })
})

test('registry: a 429 response is retried after Retry-After, a limited number of times', async (t) => {
  const bench = new Bench(t)
  const slow = answering(429, { 'retry-after': '7' })
  assert.equal(await bench.read(await bench.server(inTurn(slow, answering(200, {}, 'a')))), 'a')
  assert.deepEqual(bench.pausesMs, [7_000])
  const registry = await bench.server(slow)
  await assert.rejects(bench.read(registry), { code: 'MESH0508', message: /answered 429/ })
  assert.equal(registry.requests.length, 4)
})

test('registry: an interrupted download resumes, with or without Range support', async (t) => {
  const bench = new Bench(t)
  const broken: RequestListener = (_request, response) =>
    response.writeHead(200, { 'content-length': 6 }).write('abc', () => response.socket?.end())
  const ranged: RequestListener = ({ headers }, response) => {
    const from = Number(/\d+/.exec(headers.range ?? '0')?.[0])
    response.writeHead(206).end('abcdef'.slice(from))
  }
  for (const rest of [ranged, answering(200, {}, 'abcdef')])
    assert.equal(await bench.read(await bench.server(inTurn(broken, rest))), 'abcdef')
  await assert.rejects(bench.read(await bench.server(broken)), { message: /broke off/ })
})

test('registry: a manifest is verified against the requested digest, not the announced digest', async (t) => {
  const bench = new Bench(t)
  const body = '{"manifests":[]}'
  const resolved = async (announced: string, digest: string | undefined): Promise<unknown> => {
    const server = await bench.server(answering(200, { 'docker-content-digest': announced }, body))
    return resolveImage(bench.repository(server), { tag: '1', digest, system: 'x86_64-linux' })
  }
  const right = `sha256:${sha256(body)}`
  await assert.rejects(resolved(right, DIGEST), { message: /is damaged/ })
  await assert.rejects(resolved(DIGEST, undefined), { message: /not a container image/ })
  await assert.rejects(resolved(right, right), { message: /not a container image/ })
})

test('registry: a Docker schema 1 manifest is rejected as obsolete, not as corrupt', async (t) => {
  const bench = new Bench(t)
  const type = 'application/vnd.docker.distribution.manifest.v1+prettyjws'
  const server = await bench.server(answering(200, { 'content-type': type }, '{}'))
  await assert.rejects(bench.repository(server).manifest('1'), {
    code: 'MESH0608',
    message: /schema 1/,
  })
})

test('registry: a non-JSON 404 is handled, and its body is not quoted in the error', async (t) => {
  const bench = new Bench(t)
  const registry = await bench.server(answering(404, {}, `no page for ${LOGIN}`))
  await assert.rejects(bench.read(registry), {
    code: 'MESH0608',
    message: `${registry.origin} answered 404 when asked for the blob ${DIGEST} of team/app`,
  })
})
