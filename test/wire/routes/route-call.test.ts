/** Calls by the name of a route: what they send, and what the compiler refuses. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import type { HANDLERS } from '../../../src/node/coordinator/routes/handlers.ts'
import { JobView, RequestView, Status } from '../../../src/wire/api/api.ts'
import { parseBody } from '../../../src/wire/routes/route-body.ts'
import { callRoute, encodeCall, type AskJson } from '../../../src/wire/routes/route-call.ts'
import { pathOf } from '../../../src/wire/routes/route-path.ts'

test('routes: a path encodes its variable and query, and leaves undefined parameters out', () => {
  assert.equal(pathOf('GET /api/jobs', { query: { name: undefined } }), '/api/jobs')
  assert.equal(
    pathOf('GET /api/jobs/{id}/log', { id: 'a/b?$&', query: { grep: 'x&y=+ ', tail: 0 } }),
    '/api/jobs/a%2Fb%3F%24%26/log?grep=x%26y%3D%2B+&tail=0',
  )
})

test('routes: only a GET has an empty body', () => {
  assert.deepEqual(encodeCall('GET /api/status'), ['/api/status', ''])
  assert.deepEqual(encodeCall('POST /api/confirm-restore'), ['/api/confirm-restore', '{}'])
})

test('routes: a malformed body or response is refused with the name of its route', async () => {
  assert.deepEqual(parseBody('POST /api/jobs/{id}/retry', undefined), { rebind: false })
  assert.throws(() => parseBody('POST /api/images/{id}', { digest: 'x' }), {
    code: 'MESH0210',
    message: /^the body of POST \/api\/images\/\{id\} at digest/,
  })
  await assert.rejects(
    callRoute(async () => ({}), 'GET /api/status', Status),
    { code: 'MESH0210', message: /^the response to GET \/api\/status at v/ },
  )
})

/** Never called: the type checker fails if one of these mistakes compiles. */
export function mistakes(ask: AskJson): [unknown[], typeof HANDLERS] {
  const calls = [
    callRoute(ask, 'GET /api/status', z.object({ name: z.string() })),
    // @ts-expect-error The path does not exist.
    callRoute(ask, 'GET /api/statu', Status),
    // @ts-expect-error The method is wrong.
    callRoute(ask, 'POST /api/status', Status),
    // @ts-expect-error The schema is that of another route.
    callRoute(ask, 'GET /api/jobs/{id}', RequestView, { id: 'j' }),
    // @ts-expect-error The response is a list.
    callRoute(ask, 'GET /api/jobs', JobView),
    // @ts-expect-error The id is missing.
    callRoute(ask, 'GET /api/jobs/{id}', JobView),
    // @ts-expect-error The route has no such parameter.
    pathOf('GET /api/jobs', { query: { nmae: 'a' } }),
    // @ts-expect-error The body is missing.
    encodeCall('POST /api/jobs/{id}/boost', { id: 'j' }),
    // @ts-expect-error The priority is a number.
    encodeCall('POST /api/jobs/{id}/boost', { id: 'j', body: { priority: 'high' } }),
  ]
  // @ts-expect-error The handler returns another response than the table says.
  return [calls, { 'GET /api/slots': ({ top }) => top.view() }]
}
