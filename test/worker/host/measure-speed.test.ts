/** The speed that a worker reports is the best of several measurements. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { CpuSpeed } from '../../../src/worker/host/measure-speed.ts'
import { StepClock } from '../../store/support.ts'

test('speed: a later measurement corrects one that was disturbed, and never lowers it', async () => {
  const clock = new StepClock()
  const results = [0.39, 0.42, 0.94, 0.5, 0.9, 0.3]
  const before: (number | undefined)[] = []
  const speed = new CpuSpeed(async () => {
    before.push(speed.best)
    return results.shift() ?? assert.fail('it measures too often')
  })
  await Promise.all([speed.measureFirst(), speed.measureFirst()])
  assert.equal(speed.best, 0.39)
  await clock.run(speed.refine(clock, new AbortController().signal), 10_000)
  assert.deepEqual(before, [undefined, 0.39, 0.42, 0.94, 0.94, 0.94])
  assert.equal(speed.best, 0.94)
})

test('speed: a worker that stops measures no more', async () => {
  const speed = new CpuSpeed(() => assert.fail('it measures'))
  const stop = new AbortController()
  const refining = speed.refine(new StepClock(), stop.signal)
  stop.abort()
  await assert.rejects(refining, { name: 'AbortError' })
})
