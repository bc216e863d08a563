/** Tests how background tasks are scheduled, retried, reported and stopped. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { sleep } from '../../src/base/clock.ts'
import { ManualClock } from '../node/manual-clock.ts'
import { turnOver } from '../store/support.ts'
import { tasksOn } from '../support/tasks.ts'

/** Fires the only timer `count` times, and returns its delays. */
async function delaysOf(clock: ManualClock, count: number): Promise<number[]> {
  const delays = []
  while (delays.length < count) {
    await turnOver()
    const [delayMs = assert.fail('no timer is set'), ...others] = clock.pendingMs()
    assert.deepEqual(others, [])
    delays.push(delayMs)
    clock.step(delayMs)
  }
  await turnOver()
  return delays
}

test('background tasks: a task backs off, and is reported from its third failure until it succeeds', async () => {
  const clock = new ManualClock()
  const tasks = tasksOn(clock)
  let count = 0
  const run = async (): Promise<void> => {
    if (++count <= 8) throw new Error(`failure ${count}`)
  }
  await using _ = tasks.start('sweep', run, { everyMs: 500 })
  assert.deepEqual(await delaysOf(clock, 1), [1_000])
  assert.deepEqual(tasks.failing(), [])
  assert.deepEqual(await delaysOf(clock, 1), [2_000])
  assert.deepEqual(tasks.failing(), [{ task: 'sweep', error: 'failure 3', forMs: 3_000 }])
  assert.deepEqual(await delaysOf(clock, 7), [4_000, 8_000, 16_000, 32_000, 60_000, 60_000, 500])
  assert.deepEqual(tasks.failing(), [])
})

test('background tasks: wake respects the backoff, retryNow does not, and a stopped task is not reported', async () => {
  const clock = new ManualClock()
  const tasks = tasksOn(clock)
  const task = tasks.start('sweep', () => Promise.reject(new Error('broken')))
  await delaysOf(clock, 2)
  task.wake()
  assert.deepEqual(await delaysOf(clock, 1), [4_000])
  task.retryNow()
  assert.deepEqual(await delaysOf(clock, 1), [1_000])
  assert.equal(tasks.failing().length, 1)
  task.stop()
  assert.deepEqual([tasks.failing(), clock.pendingMs()], [[], []])
})

test('background tasks: an expected error is retried but not reported', async () => {
  const clock = new ManualClock()
  using tasks = tasksOn(clock)
  tasks.run('report', () => Promise.reject(new Error('offline')), { isExpected: () => true })
  assert.deepEqual(await delaysOf(clock, 3), [1_000, 2_000, 4_000])
  assert.deepEqual(tasks.failing(), [])
})

test('background tasks: calls during a run lead to one more run, of the latest work', async () => {
  using tasks = tasksOn(new ManualClock())
  const written: number[] = []
  for (const version of [1, 2, 3]) tasks.run('save', async () => written.push(version))
  await turnOver()
  assert.deepEqual(written, [1, 3])
})

test('background tasks: disposal aborts the run and waits for it', async () => {
  const clock = new ManualClock()
  let hasEnded = false
  {
    await using _ = tasksOn(clock).start('sweep', async (signal) => {
      await sleep(clock, 1_000, signal).catch(turnOver)
      hasEnded = true
      return 10
    })
    await turnOver()
  }
  assert.deepEqual([hasEnded, clock.pendingMs()], [true, []])
})
