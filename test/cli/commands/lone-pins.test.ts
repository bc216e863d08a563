/** A revocation asks a node for its pins, but does not depend on the answer. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { askLonePins, strandedPinLines } from '../../../src/cli/commands/lone-pins.ts'
import { Client } from '../../../src/client/api/client.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { contextOf } from '../../node/nodes-here.ts'
import { turnOver } from '../../store/support.ts'

test('lone pins: a node that does not answer cannot delay its revocation', async () => {
  const clock = new ManualClock()
  const context = { ...contextOf(), clock }
  const silent = {
    isHere: true,
    aim: () => new Promise<never>(() => {}),
    pass: () => undefined,
    lookAgain: async () => {},
    [Symbol.dispose]() {},
  }
  using client = new Client(context, silent, { patienceMs: 0 })
  const asking = askLonePins(context, client, 'box')
  const answer = () => Promise.race([asking, turnOver().then(() => 'waiting')])
  assert.equal(await answer(), 'waiting')
  clock.step(1_000)
  assert.equal(await answer(), undefined)
  assert.match(strandedPinLines('box', undefined).join(), /^box may have pins that no other node/)
})
