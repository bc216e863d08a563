/** When the scheduler is woken. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { DeadlineTimer } from '../../../../src/node/coordinator/driver/deadline-timer.ts'
import { ManualClock } from '../../manual-clock.ts'

test('deadline timer: fires once, at the soonest of the times it was given', () => {
  const clock = new ManualClock()
  const firedAtMs: number[] = []
  const timer = new DeadlineTimer(clock, () => firedAtMs.push(clock.nowMs()))
  for (const atMs of [300, 100, 200]) timer.wakeAt(atMs)
  for (let step = 0; step < 5; step += 1) clock.step(100)
  assert.deepEqual(firedAtMs, [100])
  timer.wakeAt(0)
  clock.step(0)
  assert.deepEqual(firedAtMs, [100, 500])
  timer.wakeAt(600)
  timer.stop()
  clock.step(100)
  assert.equal(firedAtMs.length, 2)
})

test('deadline timer: after a process pause, node messages are handled before leases expire', () => {
  const clock = new ManualClock()
  const heard: string[] = []
  const timer = new DeadlineTimer(clock, () => heard.push('deadline'))
  timer.wakeAt(1_000)
  clock.stand(30_000)
  assert.equal(heard.length, 0)
  heard.push('node')
  // A node's message may set a new deadline.
  timer.wakeAt(clock.nowMs())
  clock.step(1_000)
  assert.deepEqual(heard, ['node'])
  clock.step(1_000)
  assert.deepEqual(heard, ['node', 'deadline'])
})
