/** Each key of a semaphore has its own capacity and queue. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { WeightedSemaphore } from '../../src/store/weighted-semaphore.ts'
import { never } from './support.ts'

test('semaphore: slow tasks keep only those of their own key waiting', async () => {
  const turns = new WeightedSemaphore({ bytesMax: 1 })
  const [stop, slow] = [new AbortController(), Promise.withResolvers()]
  const started: string[] = []
  const run = (key: string, work?: Promise<unknown>) =>
    turns.run(key, async () => void (started.push(key), await work), stop.signal)
  const [first, second] = [run('ann', slow.promise), run('ann')]
  await run('ci')
  assert.deepEqual(started, ['ann', 'ci'])
  stop.abort(new Error('stopped'))
  slow.resolve(undefined)
  await first
  await assert.rejects(second, /stopped/)
  assert.equal(started.length, 2)
})

test('semaphore: a waiter that gives up lets the smaller one behind it enter', async () => {
  const bytes = new WeightedSemaphore({ bytesMax: 10 })
  const stop = new AbortController()
  assert(bytes.tryAcquire(6))
  const [large, small] = [bytes.acquire(8, stop.signal), bytes.acquire(3, never)]
  assert(!bytes.tryAcquire(1))
  stop.abort(new Error('stopped'))
  await Promise.all([assert.rejects(large, /stopped/), small])
  assert.deepEqual([bytes.tryAcquire(2), bytes.tryAcquire(1)], [false, true])
})
