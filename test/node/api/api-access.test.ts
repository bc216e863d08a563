/** Access control for each route, listener and role. */
import assert from 'node:assert/strict'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import type { FastifyInstance } from 'fastify'
import { z } from 'zod'
import { SignedHttpsTransport } from '../../../src/client/remote/signed-https-transport.ts'
import { Problem, Submission } from '../../../src/wire/api/api.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { ROLES, type Role } from '../../../src/wire/trust/roles.ts'
import { derivation, requestWire } from '../../scheduler/samples.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { rolesFor } from '../../wire/trust/role-table.ts'
import { ask, contextOf, memberOf, startNode, type NodeHere, type Question } from '../nodes-here.ts'

/**
 * Routes by required operation, listed independently of the route table. The coordinator authorizes `owner` routes
 * itself, and `machine` routes are only for local processes.
 */
const ROUTES: Readonly<Record<string, readonly string[]>> = {
  look: [
    'GET /api/status',
    'GET /api/storage',
    'GET /api/pins',
    'GET /api/mirrors',
    'GET /api/openapi.json',
  ],
  tend: ['POST /api/mirrors/test', 'POST /api/gc', 'POST /api/pins', 'POST /api/pins/remove'],
  readBlobs: ['GET /cas/:hex', 'HEAD /cas/:hex', 'POST /api/blobs/fetch'],
  writeBlobs: [
    'PUT /cas/:hex',
    'POST /api/blobs',
    'POST /api/blobs/missing',
    'POST /api/blobs/offers',
    'POST /api/blobs/announce',
  ],
  readResults: ['GET /ac/:hex'],
  submit: [
    'POST /api/cache-hits',
    'POST /api/direct-jobs',
    'POST /api/direct-jobs/access',
    'POST /api/direct-jobs/release',
    'POST /api/direct-jobs/stream',
    'PUT /api/requests/:id',
    'POST /api/nix/objects',
    'POST /api/nix/serve',
    'PUT /nix/*',
  ],
  machine: [
    'POST /api/blobs/access',
    'POST /api/local-builds',
    'GET /api/jobs/:id/shell',
    'POST /api/passes',
    'POST /api/backup',
  ],
  owner: [
    'POST /api/sessions',
    'GET /api/requests/:id/events',
    'GET /api/live',
    ...['targets', 'target', 'file', 'console'].map((part) => `GET /api/requests/:id/${part}`),
    'GET /api/jobs/:id/log',
    'GET /logs/:id',
    ...['nix', 'guix'].flatMap((cache) => [`GET /${cache}/log/:name`, `HEAD /${cache}/log/:name`]),
    'GET /api/*',
    'POST /api/*',
  ],
}

const HEX = sha256('absent')
const SUBMISSION = JSON.stringify(
  z.encode(Submission, {
    priority: 50,
    keepGoing: false,
    noWait: false,
    takesCopy: true,
    graph: requestWire('r', [derivation('a')]).graph,
  }),
)

/** Returns a request for the route that refers to nonexistent objects. */
function requestFor(route: string): [method: string, path: string, body: string | undefined] {
  const [method = '', pattern = ''] = route.split(' ')
  const path = pattern.replace('*', 'nothing').replace(':hex', HEX)
  if (route === 'PUT /api/requests/:id')
    return [method, path.replace(':id', 'r-23456789'), SUBMISSION]
  const body = method === 'POST' ? '{}' : method === 'PUT' ? '' : undefined
  return [method, path.replace(':id', 'nothing'), body]
}

/** Returns whether the request is denied. Any other response counts as allowed. */
async function isRefused(route: string, url: string, more: Question = {}): Promise<boolean> {
  const [method, path, body] = requestFor(route)
  const answer = await ask(`${url}${path}`, {
    ...more,
    method,
    headers: {
      ...more.headers,
      ...(method === 'PUT' && body === ''
        ? { 'content-type': 'application/octet-stream' }
        : { 'content-type': 'application/json' }),
    },
    ...(body === undefined ? {} : { body }),
  })
  if (answer.status !== 403) return false
  if (method !== 'HEAD')
    assert.equal(Problem.parse(JSON.parse(answer.text)).code, 'MESH0603', route)
  return true
}

const operationsOf = Object.entries(ROUTES).flatMap(([operation, routes]) =>
  routes.map((route): [string, string] => [route, operation]),
)

test('api-access: every route is in the table of this test', async (t) => {
  const found: string[] = []
  const listener = (message: unknown): void => {
    Initialised.parse(message).fastify.addHook('onRoute', ({ method, url }) => {
      for (const verb of [method].flat()) found.push(`${verb} ${url}`)
    })
  }
  subscribe('fastify.initialization', listener)
  t.after(() => unsubscribe('fastify.initialization', listener))
  const root = await startNode(t, 'root')
  assert.deepEqual(found, [], 'the first request opens the API')
  await ask(`${root.https}/api/status`)
  assert.deepEqual(new Set(found), new Set(Object.values(ROUTES).flat()))
})

const Initialised = z.object({ fastify: z.custom<FastifyInstance>() })

test('api-access: the private socket allows every route, and the shared socket those of a client', async (t) => {
  const shared = temporaryDirectory()
  t.after(() => shared[Symbol.dispose]())
  const path = join(shared.path, 'mesh.sock')
  const root = await startNode(t, 'root', { flags: ['--shared-socket', path] })
  for (const [route, operation] of operationsOf) {
    assert(!(await isRefused(route, 'http://mesh', { socketPath: root.ready.socket })), route)
    // A backup holds the keys of the mesh.
    const isAllowed =
      route !== 'POST /api/backup' &&
      (['machine', 'owner'].includes(operation) || rolesFor(operation).includes('client'))
    assert.equal(await isRefused(route, 'http://mesh', { socketPath: path }), !isAllowed, route)
  }
})

test('api-access: over TCP, each role can call exactly the routes that its permissions allow', async (t) => {
  const root = await startNode(t, 'root')
  for (const role of ROLES) {
    const headers = await passOf(t, root, role)
    for (const [route, operation] of operationsOf) {
      // Log routes ask the coordinator for the log's location, which needs its own permission.
      if (route.includes('/log/') && !rolesFor('look').includes(role)) continue
      const isAllowed =
        operation === 'owner' || (operation !== 'machine' && rolesFor(operation).includes(role))
      assert.equal(await isRefused(route, root.https, { headers }), !isAllowed, `${role}: ${route}`)
    }
  }
})

/** The header of a member with that role. */
async function passOf(t: TestContext, root: NodeHere, role: Role) {
  const login = await memberOf(t, root, `a-${role}`, role)
  using route = await SignedHttpsTransport.open(contextOf(), login, new URL(root.https))
  return { authorization: `Bearer ${route.pass(3600_000, null)}` }
}

test('api-access: over TCP every API route requires credentials', async (t) => {
  const root = await startNode(t, 'root')
  for (const [route] of operationsOf)
    if (route.includes('/api/')) assert(await isRefused(route, root.https), route)
})

test('api-access: an unknown path gives 404 to members and 401 to anonymous callers', async (t) => {
  const root = await startNode(t, 'root')
  const headers = await passOf(t, root, 'client')
  const answer = await ask(`${root.https}/nothing`, { headers })
  assert.equal(answer.status, 404)
  assert.equal(Problem.parse(JSON.parse(answer.text)).detail, 'this node has no GET /nothing')
  assert.equal((await ask(`${root.https}/nothing`)).status, 401)
})

test('api-access: a node without the store role accepts blobs only from its own machine', async (t) => {
  const root = await startNode(t, 'root', { roles: 'root' })
  const headers = await passOf(t, root, 'client')
  const body = 'x'
  const put = (url: string, more: Question) =>
    ask(`${url}/cas/${sha256(body)}`, {
      ...more,
      method: 'PUT',
      headers: {
        ...more.headers,
        'content-type': 'application/octet-stream',
        'content-length': '1',
      },
      body,
    })
  const refused = await put(root.https, { headers })
  assert.equal(Problem.parse(JSON.parse(refused.text)).detail, 'root keeps no blobs for others')
  assert.equal((await put('http://mesh', { socketPath: root.ready.socket })).status, 200)
})
