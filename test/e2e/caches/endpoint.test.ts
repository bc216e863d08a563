/** Endpoints as clients without mesh see them: with a public certificate. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../../scripts/cluster.ts'
import { encode, Message, set } from '../../../src/gateway/grpc/protobuf.ts'
import * as m from '../../../src/gateway/reapi/messages.ts'
import { refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { CreateBearerTokenResponse } from '../../../src/wire/api/members.ts'
import { releasedPrograms } from '../../compat/released.ts'
import { RemoteClient } from '../../gateway/reapi/remote-client.ts'
import { lacks } from '../../support/needs.ts'
import { certify } from '../../support/test-authority.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, until, type Daemon } from '../meshes.ts'
import { openNix } from '../nix/nix.ts'
import { CacheClient, makeToken, order, send, untilReplicas } from './cache-client.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

const httpsOf = ({ file }: Daemon): string => (file.http ?? '').replace('http:', 'https:')
const bearer = (token: string) => ({ authorization: `Bearer ${token}` })

async function passOf(root: Daemon): Promise<string> {
  return CreateBearerTokenResponse.parse(await order(root, 'passes', { ttlMs: 600_000 })).pass
}

test(
  'endpoint: one port serves members and ordinary clients',
  { skip: lacks('openssl', 'curl') },
  async (t) => {
    await using mesh = await openMesh(t)
    const tls = certify(mesh.directory, '127.0.0.1')
    const root = await mesh.start({ name: 'root', role: 'root' })
    await joinRoot(mesh, root, { name: 'edge', role: 'store' })
    const edge = await mesh.start({
      name: 'edge',
      args: ['--tls-cert', tls.certificate, '--tls-key', tls.key],
    })
    await order(root, 'caches/main', {})
    const { text: token } = await makeToken(root, { name: 'ci', mayWrite: true })
    const client = new CacheClient(httpsOf(edge), { token, authority: tls.authority })
    const pass = await passOf(root)
    const { nodes } = await untilReplicas(root, 'edge')
    assert.equal(nodes[0]?.url, httpsOf(edge))

    await t.test(
      'values are served as opaque bytes, with bearer or basic authentication',
      async () => {
        await client.send('PUT', 'a.html', '<script>alert(1)</script>', {
          'content-type': 'text/html',
        })
        const { headers } = await client.send('GET', 'a.html')
        assert.deepEqual(
          [
            headers['content-type'],
            headers['content-security-policy'],
            headers['x-content-type-options'],
          ],
          ['application/octet-stream', 'sandbox', 'nosniff'],
        )
        const curl = [
          '-sS',
          '--anyauth',
          '--tls-max',
          '1.2',
          '--cacert',
          tls.authority,
          '-u',
          `anybody:${token}`,
        ]
        const { stdout, stderr } = await run('curl', [
          ...curl,
          `${httpsOf(edge)}/cache/main/a.html`,
        ])
        assert.equal(stdout, '<script>alert(1)</script>', stderr)
      },
    )

    await t.test('bad uploads are refused, and a broken one leaves no entry', async () => {
      assert.equal(await client.put('k'.repeat(1025), 'x'), 400)
      assert.equal(await client.put(`cas/${sha256('right')}`, 'wrong'), 400)
      assert.equal(await client.get(`cas/${sha256('right')}`), 404)
      const upload = async (length: number): Promise<string> => {
        const socket = connect(Number(new URL(httpsOf(edge)).port), '127.0.0.1')
        const head = `PUT /cache/main/half HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${token}\r\ncontent-length: ${length}`
        socket.end(Buffer.concat([Buffer.from(`${head}\r\n\r\n`), randomBytes(300_000)]))
        let answer = ''
        socket.on('data', (bytes) => (answer += String(bytes))).on('error', () => undefined)
        await once(socket, 'close')
        return answer
      }
      assert.doesNotMatch(await upload(600_000), /^HTTP\/1.1 200/)
      assert.match(await upload(5 * 2 ** 30), /^HTTP\/1.1 413/)
      assert.equal(await client.get('half'), 404)
    })

    await t.test(
      'a cache token reaches only the blobs of its cache, and cannot execute',
      async () => {
        await using member = new RemoteClient(edge.file.http ?? '', bearer(pass))
        await using holder = new RemoteClient(edge.file.http ?? '', bearer(token))
        const secret = Buffer.from('a source file of a member')
        const digest = await member.put(secret)
        const { digest: hex, size } = refOfBytes(secret)
        const read = encode(set(proto.READ_REQUEST.resourceName, `main/blobs/${hex}/${size}`))
        assert.equal((await holder.grpc.call('/google.bytestream.ByteStream/Read', read)).status, 5)
        assert.equal(await client.get(`cas/${hex}`), 404)
        const execute = await holder.grpc.call(
          `/${m.REAPI_PACKAGE}.Execution/Execute`,
          encode(set(proto.EXECUTE_REQUEST.actionDigest, digest)),
        )
        assert.deepEqual([execute.status, /only for caches/.test(execute.text)], [7, true])
      },
    )

    await t.test('a read-only token can get capabilities but not write', async () => {
      const { text } = await makeToken(root, { name: 'reader', mayWrite: false })
      await using reader = new RemoteClient(edge.file.http ?? '', bearer(text))
      const instance = set(m.INSTANCE_NAME_FIELD, 'main')
      const told = await reader.grpc.call(
        `/${m.REAPI_PACKAGE}.Capabilities/GetCapabilities`,
        encode(instance),
      )
      const update = new Message(told.messages[0] ?? Buffer.alloc(0))
        .get(proto.SERVER_CAPABILITIES.cacheCapabilities)
        ?.get(proto.CACHE_CAPABILITIES.actionCacheUpdateCapabilities)
      assert.equal(update?.get(proto.ACTION_CACHE_UPDATE_CAPABILITIES.updateEnabled), true)
      const action = set(
        proto.UPDATE_ACTION_RESULT_REQUEST.actionDigest,
        m.digestMessage(refOfBytes(Buffer.from('a'))),
      )
      const written = await reader.grpc.call(
        `/${m.REAPI_PACKAGE}.ActionCache/UpdateActionResult`,
        encode(instance, action),
      )
      assert.deepEqual([written.status, /may only read/.test(written.text)], [7, true])
    })

    await t.test(
      'a worker of an older release fetches inputs by its pinned certificate',
      async () => {
        const programs = await releasedPrograms()
        await mesh.start({
          name: 'old',
          role: 'worker',
          listen: 'none',
          cpus: 1,
          parents: [root],
          programs,
        })
        await using member = new RemoteClient(edge.file.http ?? '', bearer(pass))
        const inputs = { big: randomBytes(1_000_000).toString('hex') }
        const { stdout, message } = await member.run('wc -c < big', { inputs })
        assert.equal(stdout.trim(), '2000000', message)
      },
    )

    await t.test('Nix substitutes over TLS, with a token in netrc', async (inner) => {
      const netrc = join(mesh.directory, 'netrc')
      const [writer, reader] = ['writer', 'reader'].map((name) =>
        openNix(inner, join(mesh.directory, name), { 'netrc-file': netrc }),
      )
      if (writer === undefined || reader === undefined) return
      const env = { NIX_SSL_CERT_FILE: tls.authority }
      const cache = `${httpsOf(edge)}/nix`
      const [path = ''] = await writer.lines('nix-store', '--add', 'prelude.nix')
      writeFileSync(netrc, `machine 127.0.0.1 login mesh password ${pass}\n`)
      const sent = await writer.run('nix', ['copy', '--to', cache, path], env)
      assert.equal(sent.code, 0, sent.stderr)
      const copied = await reader.run(
        'nix',
        ['copy', '--no-check-sigs', '--from', cache, path],
        env,
      )
      assert.equal(copied.code, 0, copied.stderr)
      assert.deepEqual(await reader.known(path), await writer.known(path))
      assert.equal(
        (await send(`${cache}/nix-cache-info`, { ca: readFileSync(tls.authority) })).status,
        401,
      )
    })

    await t.test('proxied metrics include cache names only with a valid token', async () => {
      const hasName = async (headers: Record<string, string>): Promise<boolean> => {
        const text = String((await send(`${edge.file.http}/metrics`, { headers })).body)
        assert.match(text, /^mesh_requests /m)
        return text.includes('"main"')
      }
      const proxied = { 'x-forwarded-for': '192.0.2.1' }
      const asked = [
        {},
        proxied,
        { ...proxied, ...bearer('wrong') },
        { ...proxied, ...bearer(pass) },
      ]
      assert.deepEqual(await Promise.all(asked.map(hasName)), [true, false, false, true])
    })

    await t.test(
      'another local user cannot read a value by its digest',
      {
        skip:
          lacks('setpriv') || (process.geteuid?.() !== 0 && 'only root can become another user'),
      },
      async () => {
        await client.put('private', 'a value')
        const url = `${edge.file.http}/cas/${sha256('a value')}`
        const { stdout } = await run('setpriv', [
          '--reuid=65534',
          '--clear-groups',
          'curl',
          '-s',
          url,
        ])
        assert.match(stdout, /without a token, only the node's own user/)
        assert.equal(String((await send(url, {})).body), 'a value')
      },
    )

    await t.test(
      'a renewed TLS certificate is used only once its key file has been replaced too',
      async () => {
        const directory = join(mesh.directory, 'renewed')
        mkdirSync(directory)
        const renewed = certify(directory, '127.0.0.1')
        copyFileSync(renewed.certificate, tls.certificate)
        await until('the complaint', async () => {
          assert.equal(await client.get('absent'), 404)
          return (
            JSON.stringify(await order(edge, 'status')).includes(
              'the earlier certificate stays in use',
            ) || undefined
          )
        })
        copyFileSync(renewed.key, tls.key)
        const trusting = new CacheClient(httpsOf(edge), { token, authority: renewed.authority })
        await until('the new certificate', () => trusting.get('absent').catch(() => undefined))
      },
    )
  },
)
