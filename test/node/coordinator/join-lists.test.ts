/** Merging the lists of two coordinators. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { mergeListResponses } from '../../../src/node/coordinator/queries/join-lists.ts'

const answer = (...items: readonly object[]): { status: number; body: string } => ({
  status: 200,
  body: JSON.stringify(items),
})
const at = (id: string, submittedAt: string): object => ({ id, submittedAt })

test('lists: requests of two coordinators are merged by time and cut to the limit', () => {
  const above = answer(at('c', '2026-01-01T00:00:03Z'), at('a', '2026-01-01T00:00:01Z'))
  const here = answer(at('b', '2026-01-01T00:00:02Z'))
  const idsOf = (path: string): unknown =>
    JSON.parse(mergeListResponses(path, above, here).body).map(({ id }: { id: string }) => id)
  assert.deepEqual(idsOf('/api/requests'), ['c', 'b', 'a'])
  assert.deepEqual(idsOf('/api/requests?limit=2'), ['c', 'b'])
  const failed = { status: 404, body: '{}' }
  assert.equal(mergeListResponses('/api/requests', above, failed), above)
})

test('lists: jobs of two coordinators are concatenated in order', () => {
  const joined = mergeListResponses(
    '/api/jobs?limit=3',
    answer({ n: 1 }, { n: 2 }),
    answer({ n: 3 }, { n: 4 }),
  )
  assert.deepEqual(JSON.parse(joined.body), [{ n: 1 }, { n: 2 }, { n: 3 }])
})
