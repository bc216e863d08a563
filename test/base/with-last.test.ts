/** Marking the last item of an async stream. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withLastFlag } from '../../src/base/with-last.ts'

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = []
  for await (const item of items) found.push(item)
  return found
}
const turn = () => new Promise((resolve) => void setImmediate(resolve))

test('with last: the last item is marked if the stream ends right after it', async () => {
  async function* items() {
    yield 'a'
    await turn()
    await turn()
    yield 'b'
  }
  assert.deepEqual(await all(withLastFlag(items())), [
    { item: 'a', isLast: false },
    { item: 'b', isLast: true },
  ])
  assert.deepEqual(await all(withLastFlag((async function* () {})())), [])
})

test('with last: items before an error are delivered, and an early break closes the source', async () => {
  let isClosed = false
  async function* items() {
    try {
      yield 'a'
      yield 'b'
      await turn()
      throw new Error('broke')
    } finally {
      isClosed = true
    }
  }
  const seen: string[] = []
  await assert.rejects(async () => {
    for await (const { item } of withLastFlag(items())) seen.push(item)
  }, /broke/)
  assert.deepEqual(seen, ['a', 'b'])
  isClosed = false
  for await (const { item } of withLastFlag(items())) if (item === 'a') break
  assert.equal(isClosed, true)
})
