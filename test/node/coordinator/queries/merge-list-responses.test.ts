/** Merging the lists of two coordinators. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { mergeListResponses } from '../../../../src/node/coordinator/queries/merge-list-responses.ts'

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
    answer({ id: 'j-1' }, { id: 'j-2' }),
    answer({ id: 'j-3' }, { id: 'j-4' }),
  )
  assert.deepEqual(JSON.parse(joined.body), [{ id: 'j-1' }, { id: 'j-2' }, { id: 'j-3' }])
})

test('lists: a build that both coordinators know is listed once', () => {
  const later = at('a', '2026-01-01T00:00:02Z')
  const { body } = mergeListResponses(
    '/api/requests',
    answer(at('a', '2026-01-01T00:00:01Z')),
    answer(later),
  )
  assert.deepEqual(JSON.parse(body), [later])
})
