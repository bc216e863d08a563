/**
 * Servers that belong to no mesh: whom this machine trusts is trusted, also behind a proxy. In a file of its own, since
 * a process reads the authorities of its machine once.
 */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer as createProxy } from 'node:http'
import { createServer } from 'node:https'
import { connect, type Server } from 'node:net'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { request } from 'undici'
import { messageOf } from '../../src/base/errors.ts'
import { openOutward } from '../../src/store/outward.ts'
import { lacks } from '../support/needs.ts'
import { temporaryDirectory } from './support.ts'

async function portOf(context: TestContext, server: Server): Promise<number> {
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  context.after(() => server.close())
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return address.port
}

test(
  'outward: the authorities of the machine count, directly and through a proxy',
  { skip: lacks('openssl') },
  async (context) => {
    using place = temporaryDirectory()
    const [key, certificate] = [join(place.path, 'key'), join(place.path, 'certificate')]
    const subject = [
      '-subj',
      '/CN=localhost',
      '-addext',
      'subjectAltName=DNS:localhost,DNS:source.invalid',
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
    const proxy = createProxy()
    proxy.on('connect', ({ url: to = '' }, client) => {
      tunnels.push(to)
      const server = connect(Number(to.split(':')[1]), '127.0.0.1', () => {
        client.write('HTTP/1.1 200 OK\r\n\r\n')
        server.pipe(client).pipe(server)
      })
      for (const socket of [client, server]) socket.on('error', () => socket.destroy())
    })
    const proxyUrl = `http://127.0.0.1:${await portOf(context, proxy)}`
    // This machine itself is asked directly, whatever the environment says.
    for (const [variable, host] of [
      ['https_proxy', 'localhost'],
      ['https_proxy', 'source.invalid'],
      ['HTTPS_PROXY', 'source.invalid'],
    ] as const) {
      process.env[variable] = proxyUrl
      const url = `https://${host}:${port}/`
      const outward = openOutward(url, { connectMs: 10_000 })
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
  },
)

test('outward: the password of a URL goes to its server alone', async (context) => {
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
  const dispatcher = openOutward(url, { connectMs: 1_000 })
  await (await request(url, { dispatcher })).body.dump()
  await dispatcher.destroy()
  const login = `Basic ${Buffer.from('ann:secret').toString('base64')}`
  assert.deepEqual(seen, [login, login, undefined])
})
