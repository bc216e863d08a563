/** The driver compacts a large journal while it runs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { turnOver } from '../../../store/support.ts'
import { Bench } from '../../owner-bench.ts'

test('driver: a failed compaction is repeated after a backoff, and loses no request', async (t) => {
  await using bench = await Bench.open()
  const journal = Object.assign(bench.journal ?? assert.fail(), { isLarge: true })
  const { mock } = t.mock.method(journal, 'compact')
  mock.mockImplementationOnce(() => Promise.reject(new Error('EIO')))
  const compactionsAfter = async (id: string): Promise<number> => {
    await bench.owner.applyDurably({ type: 'build', id, title: 'make', user: 'ann' })
    await turnOver()
    return mock.callCount()
  }
  assert.equal(await compactionsAfter('r-aaaaaaaaaaaa'), 1)
  assert.equal(await compactionsAfter('r-bbbbbbbbbbbb'), 1)
  bench.clock.step(1_000)
  assert.equal(await compactionsAfter('r-cccccccccccc'), 2)
  await mock.calls[1]?.result
  await bench.restart()
  assert.equal(bench.owner.scheduler.state.requests.size, 3)
})
