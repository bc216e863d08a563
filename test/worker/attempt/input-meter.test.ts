/** Progress reports for slow input downloads. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { InputDownloadMeter } from '../../../src/worker/attempt/input-meter.ts'
import { ManualClock } from '../../node/manual-clock.ts'

test('inputs: download progress is reported only after a delay', () => {
  const clock = new ManualClock()
  const meter = new InputDownloadMeter(clock)
  meter.missing(1000)
  meter.came(300)
  assert.equal(meter.told, undefined)
  clock.step(2_000)
  assert.deepEqual(meter.told, { bytes: 300, ofBytes: 1000 })
  meter.missing(500)
  meter.came(1300)
  assert.deepEqual(meter.told, { bytes: 1500, ofBytes: 1500 }, 'some came twice')
})
