/** Tests of power commands on a machine that ignores some of them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { executePowerCommand } from '../../../src/node/power/execute-command.ts'
import type { PowerDriver } from '../../../src/node/power/driver.ts'
import { turnOver } from '../../store/support.ts'
import { ManualClock } from '../manual-clock.ts'

test('execute-command: a machine that ignores a shutdown is powered off, with a note', async () => {
  const clock = new ManualClock()
  const sent: string[] = []
  const driver: PowerDriver = {
    verbs: ['on', 'off', 'shutdown'],
    hasStatus: true,
    isOn: async () => !sent.includes('off'),
    send: async (verb) => void sent.push(verb),
  }
  const obeyed = executePowerCommand(
    driver,
    { action: 'off', isForced: false, isAgain: false },
    { clock, random: systemRandom(), signal: new AbortController().signal },
  )
  const beganMs = clock.nowMs()
  while (!sent.includes('off')) {
    await turnOver()
    clock.step(1_000)
  }
  assert.deepEqual(await obeyed, { isOn: false, note: 'its system did not shut down in 90 s' })
  assert.deepEqual(sent, ['shutdown', 'off'])
  assert(clock.nowMs() - beganMs >= 90_000)
})
