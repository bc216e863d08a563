/** Login of members without a daemon, and what a man in the middle can see. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { mkdir, readFile, stat, symlink, writeFile } from 'node:fs/promises'
import { createServer as createHttpsServer } from 'node:https'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { connect as connectTls, createServer as createTlsServer } from 'node:tls'
import { z } from 'zod'
import { systemClock } from '../../../src/base/clock.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { TLS_PASSTHROUGH_HINT } from '../../../src/client/remote/handshake.ts'
import { joinByToken } from '../../../src/client/remote/member.ts'
import { SignedHttpsTransport } from '../../../src/client/remote/signed-https-transport.ts'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { openTlsIdentity, type TlsIdentity } from '../../../src/node/blobs/tls-identity.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { Handshake, HandshakeResponse } from '../../../src/wire/trust/handshake.ts'
import { decodeJoinToken, type JoinToken } from '../../../src/wire/trust/join-token.ts'
import { TokenView, WhoAmI } from '../../../src/wire/api/members.ts'
import { shortId } from '../../../src/wire/trust/short-id.ts'
import { signHandshakeResponse, verifyHandshake } from '../../../src/wire/trust/web-handshake.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import { ManualClock } from '../manual-clock.ts'
import {
  contextOf,
  memberClient,
  memberOf,
  mesh,
  ownClient,
  startNode,
  tokenFrom,
  type NodeHere,
} from '../nodes-here.ts'

const BETWEEN = signerOf('somebody in between')
const seed = (): Uint8Array<ArrayBuffer> => new Uint8Array(systemRandom().bytes(32))

/** Returns a TLS identity with its own key, as a man in the middle would have. */
async function ownTls(): Promise<TlsIdentity> {
  using place = temporaryDirectory()
  const deps = { clock: systemClock(), random: systemRandom() }
  return await openTlsIdentity(deps, { directory: place.path, peerId: BETWEEN.peerId })
}

/** Starts the server until the test ends, and returns its port. */
async function listening(t: TestContext, server: Server): Promise<number> {
  const sockets = new Set<Socket>()
  server.on('connection', (socket: Socket) => sockets.add(socket))
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => {
    for (const socket of sockets) socket.destroy()
    server.close()
  })
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return address.port
}

const portOf = ({ https }: Pick<NodeHere, 'https'>): number => Number(new URL(https).port)

/** Starts a TLS-terminating proxy that records the client's plaintext. */
async function openProxy(t: TestContext, to: NodeHere) {
  const tls = await ownTls()
  const seen: Buffer[] = []
  const server = createTlsServer({ key: tls.key, cert: tls.certificate }, (client) => {
    const upstream = connectTls({ port: portOf(to), host: '127.0.0.1', rejectUnauthorized: false })
    client.on('data', (bytes: Buffer) => seen.push(bytes))
    client.on('error', () => upstream.destroy())
    upstream.on('error', () => client.destroy())
    client.pipe(upstream).pipe(client)
  })
  return { port: await listening(t, server), seen: () => Buffer.concat(seen) }
}

/** The token as it would be if the root were at that port. */
const movedTo = (port: number, token: JoinToken): JoinToken => ({
  ...token,
  places: [['127.0.0.1', 0, port]],
})

test('login: joining through a TLS-terminating proxy fails without revealing the secret', async (t) => {
  const root = await startNode(t, 'root')
  const proxy = await openProxy(t, root)
  const token = movedTo(proxy.port, decodeJoinToken(await tokenFrom(t, root, ['client'])))
  await assert.rejects(joinByToken(contextOf(), token, { seed: seed(), name: 'ann' }), {
    code: 'MESH0120',
    message: `127.0.0.1:${proxy.port} is no node of a mesh: it answers 400`,
    hints: [TLS_PASSTHROUGH_HINT],
  })
  assert.match(proxy.seen().toString('latin1'), /^POST \/greeting /)
  assert(!proxy.seen().includes(Buffer.from(token.secret)))
})

test('login: a server with old TLS or no TLS is rejected with a hint', async (t) => {
  const root = await startNode(t, 'root')
  const token = decodeJoinToken(await tokenFrom(t, root, ['client']))
  const tls = await ownTls()
  const older = createTlsServer({ key: tls.key, cert: tls.certificate, maxVersion: 'TLSv1.2' })
  const plain = createServer((socket) => void socket.end('HTTP/1.1 400 Bad Request\r\n\r\n'))
  for (const server of [older, plain]) {
    const port = await listening(t, server)
    const joining = joinByToken(contextOf(), movedTo(port, token), { seed: seed(), name: 'ann' })
    await assert.rejects(joining, (error) => {
      assert(error instanceof MeshError)
      assert.deepEqual([error.code, error.hints], ['MESH0120', [TLS_PASSTHROUGH_HINT]])
      assert(error.message.startsWith(`127.0.0.1:${port} is no node of a mesh: `), error.message)
      return true
    })
  }
})

test('login: a member sends no credentials or API calls to a TLS-terminating proxy', async (t) => {
  const root = await startNode(t, 'root')
  const proxy = await openProxy(t, root)
  const login = await memberOf(t, root, 'ann', 'client')
  const url = new URL(`https://127.0.0.1:${proxy.port}`)
  await assert.rejects(SignedHttpsTransport.open(contextOf(), login, url), { code: 'MESH0120' })
  assert.doesNotMatch(proxy.seen().toString('latin1'), /authorization|\/api\//i)
})

test('login: nothing is sent on a later connection that reaches a different server', async (t) => {
  const root = await startNode(t, 'root')
  const proxy = await openProxy(t, root)
  const login = await memberOf(t, root, 'ann', 'client')
  // The first connection is passed on as it is, all others go to the proxy.
  let count = 0
  const switching = createServer((socket) => {
    const upstream = connect((count += 1) === 1 ? portOf(root) : proxy.port, '127.0.0.1')
    socket.on('error', () => upstream.destroy())
    upstream.on('error', () => socket.destroy())
    socket.pipe(upstream).pipe(socket)
  })
  const port = await listening(t, switching)
  const client = await memberClient(t, { ...login, url: `https://127.0.0.1:${port}` })
  const ask = () => client.json(WhoAmI, '/api/whoami')
  const [first, second] = await Promise.allSettled([ask(), ask()])
  assert.equal(first.status, 'fulfilled')
  assert.equal(second.status === 'rejected' && second.reason.code, 'MESH0112')
  assert.equal(proxy.seen().byteLength, 0)
})

test('login: a root that does not match the token receives no secret', async (t) => {
  const tls = await ownTls()
  const heard: Handshake[] = []
  const server = createHttpsServer({ key: tls.key, cert: tls.certificate }, (request, response) => {
    void collectBytes(request, 20_000).then((question) => {
      heard.push(decodeObject(Handshake, verifyHandshake(question, tls.digest).words, 'greeting'))
      const refusal = { type: 'refused' as const, code: 'MESH0123', message: '', hints: [] }
      const words = encodeObject(HandshakeResponse, refusal)
      response.end(signHandshakeResponse(words, question, tls.digest, BETWEEN))
    })
  })
  const root = signerOf('root').peerId
  const places: JoinToken['places'] = [['127.0.0.1', 0, await listening(t, server)]]
  const token = {
    root,
    secret: new Uint8Array(16),
    roles: ['client'],
    notAfterWallMs: 0,
    places,
  } as const
  await assert.rejects(joinByToken(contextOf(), token, { seed: seed(), name: 'ann' }), {
    code: 'MESH0112',
    message: `the machine at 127.0.0.1:${places[0]?.[2]} is not the root of the token: expected ${shortId(root)}, got ${shortId(BETWEEN.peerId)}`,
    hints: ['nothing secret was sent', 'make a new token: mesh token create'],
  })
  assert.deepEqual(
    heard.map(({ join: asked, certificate }) => [asked, certificate]),
    [[undefined, undefined]],
  )
})

test('login: addresses in a join token that do not respond or belong to another server are skipped', async (t) => {
  const root = await startNode(t, 'root')
  const token = decodeJoinToken(await tokenFrom(t, root, ['client']))
  const silent = createServer()
  const places = [await listening(t, silent), portOf(await startNode(t, 'other')), portOf(root)]
  const clock = new ManualClock(systemClock().wallMs())
  const joining = joinByToken(
    { ...contextOf(), clock },
    { ...token, places: places.map((port) => ['127.0.0.1', 0, port]) },
    { seed: seed(), name: 'ann' },
  )
  await once(silent, 'connection')
  clock.step(10_000)
  assert.equal((await joining).url, `https://127.0.0.1:${portOf(root)}`)
})

/** Returns the environment of a user with an empty home directory and no daemon. */
function homeOf(t: TestContext) {
  const place = temporaryDirectory()
  t.after(() => place[Symbol.dispose]())
  return { HOME: place.path, XDG_DATA_HOME: join(place.path, 'data') }
}

test('login: mesh login stores a private key file, and mesh logout removes it', async (t) => {
  const root = await startNode(t, 'root')
  const env = homeOf(t)
  const told = await mesh(env, 'login', await tokenFrom(t, root, ['client']), '--name', 'ann')
  assert.match(told, /^mesh \w{4}-\w{4} at https:\S+: identity proved \(pinned key matches\)\n/)
  assert.match(told, /\nlogged in as client "ann"\nnext: mesh status\n$/)
  const path = join(env.HOME, '.config/mesh/private/login')
  assert.equal((await stat(path)).mode & 0o777, 0o600)
  assert.match(await mesh(env, 'whoami'), /^ann in mesh \w{4}-\w{4}, whose root is root\n/)
  assert.match(await mesh(env, 'logout'), /^logged out of https:/)
  await assert.rejects(readFile(path), { code: 'ENOENT' })
  await assert.rejects(mesh(env, 'whoami'), { code: 'MESH0101' })
})

test('login: a taken name gets a suffix and a note, and an operator can free it', async (t) => {
  const root = await startNode(t, 'root')
  const login = async () =>
    await mesh(homeOf(t), 'login', await tokenFrom(t, root, ['client']), '--name', 'ann')
  assert.doesNotMatch(await login(), /taken/)
  const told = await login()
  assert.match(told, /\nlogged in as client "ann-2"\nnote: the name "ann" is taken, /)
  const orders = /: mesh (nodes revoke ann), then mesh (nodes forget ann)\n/.exec(told)?.slice(1)
  assert.equal(orders?.length, 2)
  for (const order of orders) await mesh({}, ...order.split(' '), '--data', root.directory)
  assert.match(await login(), /\nlogged in as client "ann"\nnext: /)
})

test('login: a revoked user gets hints on how to log in again', async (t) => {
  const root = await startNode(t, 'root')
  const refusal = {
    code: 'MESH0113',
    hints: [
      'an operator makes a token: mesh token create --role client',
      'then here: mesh login TOKEN   (or set MESH_TOKEN)',
    ],
  }
  const ann = homeOf(t)
  await mesh(ann, 'login', await tokenFrom(t, root, ['client']), '--name', 'ann')
  const ci = { ...homeOf(t), MESH_TOKEN: await tokenFrom(t, root, ['client']) }
  const { user } = WhoAmI.parse(JSON.parse(await mesh(ci, 'whoami', '--json')))
  for (const name of ['ann', user])
    await mesh({}, 'nodes', 'revoke', name, '--data', root.directory)
  for (const env of [ann, ci]) await assert.rejects(mesh(env, 'whoami'), refusal)
})

test('login: a machine token is rejected for login and not consumed', async (t) => {
  const root = await startNode(t, 'root')
  const token = await tokenFrom(t, root, ['worker'])
  await assert.rejects(mesh(homeOf(t), 'login', token), {
    code: 'MESH0603',
    message: 'this token is for a machine: worker',
  })
  const [view] = await (await ownClient(t, root)).json(z.array(TokenView), '/api/tokens')
  assert.equal(view?.uses.count, 0)
})

test('login: with MESH_TOKEN a stateless machine gets the same identity each time', async (t) => {
  const root = await startNode(t, 'root')
  const token = await tokenFrom(t, root, ['client'])
  const whoami = async () =>
    WhoAmI.parse(JSON.parse(await mesh({ ...homeOf(t), MESH_TOKEN: token }, 'whoami', '--json')))
  const first = await whoami()
  assert.match(first.user, /^ci-\w{8}$/)
  assert.deepEqual(first.roles, ['client'])
  assert.deepEqual(await whoami(), first)
  const [view] = await (await ownClient(t, root)).json(z.array(TokenView), '/api/tokens')
  assert.deepEqual([view?.state, view?.uses.count], ['used', 1])
})

test('login: environment variables take precedence over a discovered daemon', async (t) => {
  const root = await startNode(t, 'root')
  const env = homeOf(t)
  await mkdir(env.XDG_DATA_HOME)
  await symlink(root.directory, join(env.XDG_DATA_HOME, 'mesh'))
  const here = /^\S+\/local in mesh/m
  assert.match(await mesh(env, 'whoami'), here)
  const MESH_TOKEN = await tokenFrom(t, root, ['client'], { uses: 2 })
  assert.match(await mesh({ ...env, MESH_TOKEN }, 'whoami'), /^ci-\w{8} in mesh/)
  await assert.rejects(mesh({ ...env, MESH_TOKEN: 'bad' }, 'whoami'), {
    code: 'MESH0110',
    where: 'MESH_TOKEN',
  })
  const other = { ...env, XDG_DATA_HOME: '/nowhere' }
  assert.match(await mesh({ ...other, MESH_DATA: root.directory }, 'whoami'), here)
  await assert.rejects(mesh({ ...env, MESH_DATA: '/nowhere' }, 'whoami'), { code: 'MESH0101' })
  await assert.rejects(mesh({ ...env, MESH_NODE: 'http://vm:1' }, 'whoami'), {
    message: 'MESH_NODE http://vm:1: expected https://HOST:PORT',
  })
  const { port } = new URL(root.ready.http)
  for (const MESH_NODE of [port, `:${port}`, `127.0.0.1:${port}`])
    assert.match(await mesh({ ...env, MESH_TOKEN, MESH_NODE }, 'whoami'), /^ci-\w{8} in mesh/)
  // If two variables conflict, a note names the ignored one.
  const both = await mesh({ ...env, MESH_TOKEN, MESH_SOCKET: root.ready.socket }, 'whoami')
  assert.match(both, /^note: MESH_TOKEN is not used: MESH_SOCKET says which node is asked\n/)
  assert.match(both, here)
  assert.match(await mesh({ ...env, MESH_TOKEN }, 'whoami', '--data', root.directory), here)
})

test('login: mesh shell reports that it needs a local daemon', async (t) => {
  const root = await startNode(t, 'root')
  const env = homeOf(t)
  await mesh(env, 'login', await tokenFrom(t, root, ['client']), '--name', 'ann')
  await assert.rejects(mesh(env, 'shell', 'r-k3m9/hello', '--', 'true'), {
    code: 'MESH0603',
    message: /needs a local daemon; the selected node is remote$/,
  })
})

test("login: mesh report needs no access to other users' requests of the same name", async (t) => {
  const root = await startNode(t, 'root')
  const submit = async (name: string) => {
    const env = homeOf(t)
    await mesh(env, 'login', await tokenFrom(t, root, ['client']), '--name', name)
    const file = join(env.HOME, 'a.json')
    const a = { builder: '/bin/sh', args: ['-c', `echo ${name} > $out`] }
    await writeFile(file, JSON.stringify({ mesh: 1, derivation: { a } }))
    const id = /^r-\w+$/m.exec(await mesh(env, 'submit', '-d', file))?.[0] ?? ''
    return { env, id }
  }
  const ann = await submit('ann')
  const { env, id } = await submit('carl')
  const page = join(env.HOME, 'report.html')
  assert.match(await mesh(env, 'report', id, '-o', page), /any browser opens it/)
  await assert.rejects(mesh(env, 'report', ann.id), { code: 'MESH0603' })
})
