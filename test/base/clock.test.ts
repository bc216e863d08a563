/** Tests sleeps and deadlines with a manually advanced clock. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { deadline, idleDeadline, sleep, systemClock } from '../../src/base/clock.ts'
import { ManualClock } from '../node/manual-clock.ts'
import { SimClock } from '../sim/sim-clock.ts'

async function settled(promise: Promise<unknown>): Promise<string> {
  const waiting = Symbol('waiting')
  try {
    return (await Promise.race([promise, Promise.resolve(waiting)])) === waiting
      ? 'waiting'
      : 'resolved'
  } catch (error) {
    return error instanceof Error ? error.message : String(error)
  }
}

test('clock: sleep resolves after its delay', async () => {
  const clock = new SimClock()
  const nap = sleep(clock, 100)
  clock.step(clock.nowMs() + 99)
  assert.equal(await settled(nap), 'waiting')
  clock.step(clock.nowMs() + 1)
  await nap
})

test('clock: an aborted sleep rejects with the reason of the signal, and leaves no timer', async () => {
  const clock = new SimClock()
  const controller = new AbortController()
  const nap = sleep(clock, 100, controller.signal)
  controller.abort(new Error('enough'))
  await assert.rejects(nap, /enough/)
  assert.equal(clock.step(clock.nowMs() + 1_000), false)
  await assert.rejects(sleep(clock, 100, controller.signal), /enough/)
})

test('clock: a deadline aborts with its reason, unless it is disposed of before', () => {
  const clock = new SimClock()
  const missed = deadline(clock, 100, () => new Error('too late'))
  const met = deadline(clock, 100, () => new Error('too late'))
  met[Symbol.dispose]()
  const endMs = clock.nowMs() + 100
  while (clock.step(endMs));
  assert.equal(missed.signal.reason.message, 'too late')
  assert.equal(met.signal.aborted, false)
})

test('clock: a suspended process extends an expired timeout by half its length', () => {
  for (const limitOf of [deadline, idleDeadline]) {
    const clock = new ManualClock()
    using limit = limitOf(clock, 5_000, () => new Error('too late'))
    clock.stand(60_000)
    clock.step(2_499)
    assert.equal(limit.signal.aborted, false)
    clock.step(1)
    assert.equal(limit.signal.reason.message, 'too late')
  }
})

test('clock: a deadline passes on the abort of its parent', () => {
  const clock = new SimClock()
  const parent = new AbortController()
  const reason = new Error('stop')
  using child = deadline(clock, 100, () => new Error('too late'), parent.signal)
  parent.abort(reason)
  assert.equal(child.signal.reason, reason)
  using later = deadline(clock, 100, () => new Error('too late'), parent.signal)
  assert.equal(later.signal.reason, reason)
})

test('clock: the system clock is monotonic and has whole milliseconds', () => {
  const clock = systemClock()
  const [first, second] = [clock.nowMs(), clock.nowMs()]
  assert(Number.isInteger(first) && Number.isInteger(clock.wallMs()) && second >= first)
})

test('clock: a system timer takes delays beyond those of Node, and can be cancelled at any point', (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] })
  const stepMs = 2 ** 31 - 1
  const clock = systemClock()
  const fired: string[] = []
  clock.setTimer(2 * stepMs + 10, () => fired.push('long'))
  const cancelled = clock.setTimer(2 * stepMs, () => fired.push('cancelled'))
  using endless = deadline(clock, Infinity, () => new Error('too late'))
  t.mock.timers.tick(stepMs)
  cancelled.cancel()
  t.mock.timers.tick(stepMs)
  t.mock.timers.tick(9)
  assert.equal(fired.length, 0)
  t.mock.timers.tick(1)
  assert.deepEqual(fired, ['long'])
  assert(!endless.signal.aborted)
})

test('sim-clock: timers fire in time order, and ties in creation order', () => {
  const clock = new SimClock()
  const fired: number[] = []
  for (const delayMs of [30, 10, 20, 10, 0, 30, 25])
    clock.setTimer(delayMs, () => fired.push(delayMs))
  clock.setTimer(15, () => fired.push(-1)).cancel()
  clock.setTimer(12, () => clock.setTimer(1, () => fired.push(13)))
  while (clock.step(clock.nowMs() + 40));
  assert.deepEqual(fired, [0, 10, 10, 13, 20, 25, 30, 30])
})
