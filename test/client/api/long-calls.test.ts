/** Direct jobs are calls that stay open while a worker runs them. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import * as z from 'zod'
import { until } from '../../../scripts/cluster.ts'
import { ownClient } from '../../node/nodes-here.ts'
import { directoryWith } from '../../support/directory-with.ts'

test('client: 100 long-running API calls can be open at once without delaying other calls', async (t) => {
  const socket = join(directoryWith({}), 'node.sock')
  const held: ServerResponse[] = []
  const server = createServer(({ url }, response) => {
    if (url === '/api/long') held.push(response)
    else response.end(String(held.length))
  })
  t.after(() => server.close().closeAllConnections())
  await once(server.listen(socket), 'listening')
  const client = await ownClient(t, { ready: { socket } })
  const calls = Array.from({ length: 100 }, () =>
    client.json(z.null(), '/api/long', { isLong: true }),
  )
  await until('all calls to arrive', async () => held.length === 100 || undefined)
  assert.equal(await client.json(z.number(), '/api/short'), 100)
  for (const response of held) response.end('null')
  await Promise.all(calls)
})
