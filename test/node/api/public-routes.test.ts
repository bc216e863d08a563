/**
 * Records what the public port answers for a matrix of paths, methods, settings, connections and headers. The record is
 * public-routes.txt, and `UPDATE_DOCS=1` writes it anew. Each letter that changes there changes who may do what.
 */
import assert from 'node:assert/strict'
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { IncomingMessage, ServerResponse, type IncomingHttpHeaders } from 'node:http'
import { connect, createServer, Socket } from 'node:net'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { TLSSocket } from 'node:tls'
import type { PublicRouteDeps } from '../../../src/node/api/public-call.ts'
import { answerPublicRequest } from '../../../src/node/api/public-routes.ts'
import { BlobAccessGate } from '../../../src/node/blobs/gate.ts'
import { mintToken } from '../../../src/wire/trust/access-token.ts'
import { DELEGATION_HEADER, signDelegation } from '../../../src/wire/trust/delegation.ts'
import { tlsIdentityOf } from '../../support/tls-identity.ts'
import { signerOf } from '../../wire/samples.ts'
import { ManualClock } from '../manual-clock.ts'

const RECORD = join(import.meta.dirname, 'public-routes.txt')
const NOW_MS = 1_800_000_000_000
const ROOT = signerOf('root')
const CLIENT = signerOf('client')
const SERVER = signerOf('server')
const CLIENT_TLS = await tlsIdentityOf('client')
const PROXY = 'https://mesh.example'
const MEMBER_TOKEN = 'Bearer member'
const NODE_TOKEN = `Bearer ${mintToken({ holder: CLIENT.peerId, certificate: CLIENT_TLS.digest, roles: ['worker'] }, NOW_MS, ROOT)}`
const DELEGATION = signDelegation(
  { audience: SERVER.peerId, user: 'ada', member: CLIENT.peerId, notAfterWallMs: NOW_MS },
  CLIENT,
)

const PATHS =
  `/job-stream /job-stream/ /metrics /metrics?x /metrics/ /healthz /livez /readyz /install/x86_64 /install
  /cache/team/key /cache /nix/a.narinfo /guix/a.narinfo /nix/log/a.drv /guix/log/a.drv /nix / /api/status /cas/ab /ac/ab
  //cache/team/key /constructor http://127.0.0.1/metrics`.split(/\s+/)
const METHODS = ['GET', 'POST', 'PUT']

interface Settings {
  readonly isOpen?: boolean
  readonly isForMembers?: boolean
  readonly isEndpoint?: boolean
  readonly proxied?: string
  readonly allowsPlain?: boolean
}

const SETTINGS: Readonly<Record<string, Settings>> = {
  default: {},
  open: { isOpen: true },
  members: { isForMembers: true },
  proxy: { proxied: PROXY },
  'proxy+open': { proxied: PROXY, isOpen: true },
  endpoint: { isEndpoint: true },
  'endpoint+open': { isEndpoint: true, isOpen: true },
  'endpoint+plain': { isEndpoint: true, proxied: PROXY, allowsPlain: true, isForMembers: true },
}

const SENDERS: Readonly<Record<string, IncomingHttpHeaders>> = {
  anonymous: {},
  "a member's token": { authorization: MEMBER_TOKEN },
  "a worker's token": { authorization: NODE_TOKEN },
  'a delegation': { authorization: NODE_TOKEN, [DELEGATION_HEADER]: DELEGATION },
  'an unknown host': { host: 'other.example' },
  "this node's page": { origin: 'http://127.0.0.1:7420' },
  'a foreign page': { origin: 'https://other.example' },
  forwarded: { via: 'nginx' },
  "forwarded, with a member's token": { via: 'nginx', authorization: MEMBER_TOKEN },
  "the proxy's host": { host: 'mesh.example' },
  "the proxy's page": { host: 'mesh.example', origin: PROXY },
  'the proxy with HTTP/1.0': { host: 'mesh.example', connection: 'close' },
}

/** The start of each answer, by its letter in the record. Capitals are served, and small letters are refused. */
const OUTCOMES: Readonly<Record<string, string>> = {
  B: 'blobs',
  C: 'cache',
  L: 'cache, as a local program',
  N: 'binary cache',
  W: 'web',
  J: 'job stream of ada',
  H: '200 ok\n',
  M: '200 all 1\nhits{cache="team"} 1\n',
  A: '200 all 1\n',
  R: '503 {"ready":false,"failing":["disk"]}\n',
  Q: '503 {"ready":false,"failing":[]}\n',
  m: '401 (Bearer) this node serves only members',
  d: "401 (Bearer) a client needs TLS, its node's token and a delegation\n",
  t: '401 (Bearer) nodes of the mesh must send a token\n',
  i: '401 (Bearer error="invalid_token") ',
  h: '403 this host name or origin is not served here',
  q: `403 ${PROXY} does not serve the store`,
  u: "403 without a token, only the node's own user reads blobs and results",
  r: `403 ${CLIENT.peerId} may not read action cache entries`,
  x: '404 not found\n',
  y: '405 ',
  s: '421 logins and the API take https on the same port\n',
  l: '421 plain HTTP is served only to this machine',
  v: '505 the reverse proxy has to speak HTTP/1.1',
}
const LONGEST_FIRST = Object.entries(OUTCOMES).toSorted(([, a], [, b]) => b.length - a.length)

/** Only the first socket is connected, since the kernel must know its user. The others merely have addresses. */
async function openConnections(t: TestContext): Promise<Readonly<Record<string, Socket>>> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const accepted = new Promise<Socket>((resolve) => server.once('connection', resolve))
  const client = connect(address.port, '127.0.0.1')
  t.after(() => {
    client.destroy()
    server.close()
  })
  const from = (socket: Socket, remoteAddress: string): Socket =>
    Object.defineProperty(socket, 'remoteAddress', { value: remoteAddress })
  const tls = Object.assign(new TLSSocket(new Socket()), {
    getPeerX509Certificate: () => new X509Certificate(CLIENT_TLS.certificate),
  })
  return {
    "the node's user": await accepted,
    'another local user': from(new Socket(), '127.0.0.1'),
    'plain HTTP from elsewhere': from(new Socket(), '192.0.2.1'),
    'TLS from elsewhere': from(tls, '192.0.2.1'),
  }
}

/** Each handler behind the port answers with its name. */
function depsOf({ isOpen = false, isEndpoint, ...settings }: Settings): PublicRouteDeps {
  const clock = new ManualClock(NOW_MS)
  const tokens = { issuer: ROOT.peerId, first: Promise.resolve() }
  const isMember = ({ headers }: IncomingMessage): boolean => headers.authorization === MEMBER_TOKEN
  const handler = (name: string) => async (_: IncomingMessage, response: ServerResponse) =>
    void response.end(name)
  return {
    ...settings,
    gate: new BlobAccessGate(
      { clock, tokens, isRevoked: () => false },
      { isOpen, peerId: SERVER.peerId },
    ),
    web: {
      isFor(request) {
        const { url = '', method } = request
        if (/^\/$|^\/(?:api|install|nix\/log|guix\/log)\//.test(url)) return true
        return url.startsWith('/nix/') ? method === 'PUT' : isMember(request)
      },
      serve: handler('web'),
    },
    cas: async ({ url = '' }, response) => /^\/(?:cas|ac)\//.test(url) && !!response.end('blobs'),
    cache: async (_, response, { mayBeLocal }) =>
      void response.end(mayBeLocal ? 'cache, as a local program' : 'cache'),
    binaryCache: isEndpoint === true ? handler('binary cache') : undefined,
    acceptJobs: ({ user }, response) => !!response.end(`job stream of ${user}`),
    metrics: async () => 'all 1\nhits{cache="team"} 1\n',
    isMember,
    failing: () => ['disk'],
  }
}

async function letterOf(deps: PublicRouteDeps, request: IncomingMessage): Promise<string> {
  let answer = ''
  const response = new ServerResponse(request)
  Object.assign(response, {
    writeHead(status: number, { 'www-authenticate': challenge }: Record<string, string>): void {
      answer += challenge === undefined ? `${status} ` : `${status} (${challenge}) `
    },
    end: (text: string) => (answer += text),
  })
  await answerPublicRequest(deps, request, response)
  const [letter] = LONGEST_FIRST.find(([, start]) => answer.startsWith(start)) ?? []
  return letter ?? assert.fail(`${request.method} ${request.url}: ${answer}`)
}

/** A line for each setting, with a word for each connection, and in it a letter for each sender. */
async function gridOf(
  nodes: ReadonlyMap<string, PublicRouteDeps>,
  sockets: readonly Socket[],
  target: { readonly method: string; readonly url: string },
): Promise<string> {
  let grid = ''
  for (const [name, deps] of nodes) {
    grid += `  ${name.padEnd(14)}`
    for (const socket of sockets) {
      grid += ' '
      for (const headers of Object.values(SENDERS)) {
        const request = Object.assign(new IncomingMessage(socket), target, {
          httpVersion: headers.connection === 'close' ? '1.0' : '1.1',
        })
        request.headers = { host: '127.0.0.1:7420', ...headers }
        grid += await letterOf(deps, request)
      }
    }
    grid += '\n'
  }
  return grid
}

test('public routes: each request is served or refused as recorded (UPDATE_DOCS=1 records anew)', async (t) => {
  const connections = await openConnections(t)
  const nodes = new Map(Object.entries(SETTINGS).map(([name, each]) => [name, depsOf(each)]))
  const targetsByGrid = new Map<string, string[]>()
  for (const url of PATHS)
    for (const method of METHODS) {
      const grid = await gridOf(nodes, Object.values(connections), { method, url })
      targetsByGrid.set(grid, [...(targetsByGrid.get(grid) ?? []), `${method} ${url}`])
    }
  const record = [
    'Written by public-routes.test.ts, whose OUTCOMES explain the letters. Capitals are served.',
    `The words of a line: ${Object.keys(connections).join('; ')}.`,
    `The letters of a word: ${Object.keys(SENDERS).join('; ')}.\n`,
    ...[...targetsByGrid].map(([grid, targets]) => `${targets.join(', ')}\n${grid}`),
  ].join('\n')
  if (process.env['UPDATE_DOCS'] === '1') writeFileSync(RECORD, record)
  assert.equal(record, readFileSync(RECORD, 'utf8'))
  const grids = [...targetsByGrid.keys()].join('').replaceAll(/^ +\S+/gm, '')
  const unseen = Object.keys(OUTCOMES).filter((letter) => !grids.includes(letter))
  assert.deepEqual(unseen, [])
})
