/** What `mesh submit` does about outputs that no node has. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { NO_PROGRESS } from '../../../src/cli/progress/progress.ts'
import { fetchOrRebuildOutputs } from '../../../src/cli/submit/follow.ts'
import { fileEntry } from '../../scheduler/samples.ts'

test('follow: outputs that went away with the root are fetched when it is back', async () => {
  const request = { id: 'r-any', state: 'done', outputs: { last: { out: fileEntry('made') } } }
  const calls: string[] = []
  const client = {
    async call(route: string) {
      calls.push(route)
      if (calls.includes('events')) return {}
      throw new MeshError(route.endsWith('/fetch') ? 'MESH0501' : 'MESH0120', 'the root is down')
    },
    async *events() {
      calls.push('events')
      yield { type: 'end', request }
    },
  }
  const context = { stdin: {}, onInterrupt: () => new DisposableStack() }
  const following = { client, context, progress: NO_PROGRESS }
  assert.deepEqual(await Reflect.apply(fetchOrRebuildOutputs, null, [following, request]), {
    request,
  })
  assert.deepEqual(calls.slice(-3), [
    'POST /api/requests/{id}/lost',
    'events',
    'POST /api/blobs/fetch',
  ])
})
