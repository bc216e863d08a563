/**
 * Tests connections to external servers: system CA certificates and proxies. This is a separate file because a process
 * reads the system CAs only once.
 */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer as createProxy, type RequestListener } from 'node:http'
import { constants, createSecureServer } from 'node:http2'
import { createServer } from 'node:https'
import { connect, type Server } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { test, type TestContext } from 'node:test'
import { request } from 'undici'
import { systemClock } from '../../../src/base/clock.ts'
import { messageOf } from '../../../src/base/errors.ts'
import { noProxyNetworks } from '../../../src/io/net/no-proxy-networks.ts'
import { openRedirectingAgent } from '../../../src/io/net/external-http.ts'
import { SsrfSafeHttpClient } from '../../../src/store/registry/ssrf-safe-http-client.ts'
import { Repository } from '../../../src/store/registry/repository.ts'
import { lacks } from '../../support/needs.ts'
import { never, random, temporaryDirectory } from '../support.ts'

async function portOf(context: TestContext, server: Server): Promise<number> {
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  context.after(() => server.close())
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return address.port
}

test(
  'outward: system CA certificates are trusted, directly and through a proxy @tools',
  { skip: lacks('openssl') },
  async (context) => {
    using place = temporaryDirectory()
    const [key, certificate] = [join(place.path, 'key'), join(place.path, 'certificate')]
    const subject = [
      '-subj',
      '/CN=localhost',
      '-addext',
      'subjectAltName=DNS:localhost,DNS:source.invalid,IP:127.0.0.1',
    ]
    const files = ['-keyout', key, '-out', certificate]
    const args = [
      'req',
      '-x509',
      '-newkey',
      'ed25519',
      '-nodes',
      '-days',
      '2',
      ...subject,
      ...files,
    ]
    execFileSync('openssl', args, { stdio: 'pipe' })
    process.env['SSL_CERT_FILE'] = certificate
    const tls = { key: readFileSync(key), cert: readFileSync(certificate) }
    const secure = createServer(tls, (_, response) => void response.end('inside'))
    const port = await portOf(context, secure)
    const tunnels: (string | undefined)[] = []
    const refusals: string[] = []
    const proxy = createProxy()
    proxy.on('connect', ({ url: to = '' }, client) => {
      tunnels.push(to)
      if (refusals.length > 0) return void client.end(refusals.shift())
      const server = connect(Number(to.split(':')[1]), '127.0.0.1', () => {
        client.write('HTTP/1.1 200 OK\r\n\r\n')
        server.pipe(client).pipe(server)
      })
      for (const socket of [client, server]) socket.on('error', () => socket.destroy())
    })
    const proxyUrl = `http://127.0.0.1:${await portOf(context, proxy)}`
    // Requests to localhost bypass the proxy, regardless of the environment.
    for (const [variable, host] of [
      ['https_proxy', 'localhost'],
      ['https_proxy', 'source.invalid'],
      ['HTTPS_PROXY', 'source.invalid'],
    ] as const) {
      process.env[variable] = proxyUrl
      const url = `https://${host}:${port}/`
      const outward = openRedirectingAgent(url, { connectMs: 10_000 })
      try {
        const { body } = await request(url, { dispatcher: outward })
        assert.equal(await body.text(), 'inside')
      } finally {
        await outward.destroy()
        delete process.env[variable]
      }
    }
    assert.deepEqual(tunnels, [`source.invalid:${port}`, `source.invalid:${port}`])
    await assert.rejects(request(`https://localhost:${port}/`), (error) => {
      assert.match(
        messageOf(error),
        /^self-signed certificate: its CA certificate has to be .* SSL_CERT_FILE/,
      )
      assert.doesNotMatch(messageOf(error), /Node\.js/)
      return true
    })

    await context.test(
      'each step of a redirect gets the login of its host, but none in clear after TLS',
      async (t) => {
        const seen: (string | undefined)[] = []
        const steps: string[] = []
        const redirect: RequestListener = ({ headers }, response) => {
          seen.push(headers.authorization && atob(headers.authorization.replace('Basic ', '')))
          const location = steps.shift()
          response.writeHead(location ? 302 : 200, location ? { location } : {}).end()
        }
        const plain = `http://127.0.0.1:${await portOf(t, createProxy(redirect))}/`
        const encrypted = await portOf(t, createServer(tls, redirect))
        steps.push(
          `${plain}a`,
          `https://localhost:${encrypted}/`,
          `https://127.0.0.1:${encrypted}/`,
          `${plain}b`,
        )
        const logins = new Map([
          ['127.0.0.1', { user: 'ann', password: 'one' }],
          ['localhost', { user: 'bob', password: 'two' }],
        ])
        const dispatcher = openRedirectingAgent(plain, { connectMs: 10_000 }, logins)
        t.after(() => dispatcher.destroy())
        await (await request(plain, { dispatcher, headers: { accept: '*/*' } })).body.dump()
        assert.deepEqual(seen, ['ann:one', 'ann:one', 'bob:two', 'ann:one', undefined])
      },
    )

    await context.test(
      'networks in no_proxy and an empty https_proxy bypass the proxy',
      async () => {
        for (const [env, tunnelCount] of [
          [{ https_proxy: proxyUrl, no_proxy: 'other.invalid, 127.0.0.0/8' }, 0],
          [{ https_proxy: proxyUrl, no_proxy: '127.1.0.0/16' }, 1],
          [{ http_proxy: proxyUrl, https_proxy: '', no_proxy: '' }, 0],
        ] as const) {
          Object.assign(process.env, env)
          tunnels.length = 0
          // Simulate a redirect, because an initial local URL never uses a proxy.
          const dispatcher = openRedirectingAgent('https://source.invalid/', { connectMs: 10_000 })
          const { body } = await request(`https://127.0.0.1:${port}/`, { dispatcher })
          assert.deepEqual([await body.text(), tunnels.length], ['inside', tunnelCount])
          await dispatcher.destroy()
          for (const name of Object.keys(env)) delete process.env[name]
        }
        const isExempt = noProxyNetworks('fd00::/8,10.0.0.0/33,a/8')
        assert.deepEqual(['[fd00::1]', '10.0.0.0', 'a'].map(isExempt), [true, false, false])
      },
    )

    await context.test(
      'a pull survives a dropped tunnel, a 503 of the proxy and an HTTP/2 reset',
      async (t) => {
        let count = 0
        const registry = createSecureServer(tls, ({ stream }, response) => {
          if (count++ === 0) stream.close(constants.NGHTTP2_INTERNAL_ERROR)
          else response.end('manifest')
        })
        const origin = `https://source.invalid:${await portOf(t, registry)}`
        process.env['https_proxy'] = proxyUrl
        t.after(() => delete process.env['https_proxy'])
        await using http = new SsrfSafeHttpClient({ isListed: () => true })
        const deps = { clock: systemClock(), random, http }
        const repository = new Repository(deps, { origin, name: 'app', login: undefined }, never)
        refusals.push('HTTP/1.1 403 Forbidden\r\n\r\n', '', 'HTTP/1.1 503 Busy\r\n\r\n')
        await assert.rejects(repository.manifest('1'), /403/)
        assert.equal(await text(await repository.manifest('1')), 'manifest')
      },
    )
  },
)

test("outward: a URL's password is not sent to another origin on redirect", async (context) => {
  const seen: (string | undefined)[] = []
  const elsewhere = createProxy(({ headers }, response) => {
    seen.push(headers.authorization)
    response.end()
  })
  const port = await portOf(context, elsewhere)
  const first = createProxy(({ url = '', headers }, response) => {
    seen.push(headers.authorization)
    const location = url === '/' ? '/again' : `http://127.0.0.1:${port}/`
    response.writeHead(302, { location }).end()
  })
  const url = `http://ann:secret@127.0.0.1:${await portOf(context, first)}/`
  const dispatcher = openRedirectingAgent(url, { connectMs: 1_000 })
  await (await request(url, { dispatcher })).body.dump()
  await dispatcher.destroy()
  const login = `Basic ${Buffer.from('ann:secret').toString('base64')}`
  assert.deepEqual(seen, [login, login, undefined])
})
