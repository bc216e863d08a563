/** The results of one write get the same countersignatures, whichever thread makes them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Countersigning } from '../../../src/node/coordinator/driver/countersigning.ts'
import { countersignResult, signResult } from '../../../src/wire/result.ts'
import { BUILDER, OWNER, RESULT } from '../../wire/samples.ts'

for (const count of [0, 1, 16, 17, 128, 130, 300])
  test(`countersigning: ${count} results keep their order, also for a write that is tried again`, async () => {
    const countersigning = new Countersigning(OWNER)
    const expected = Array.from({ length: count }, (_, endedAtWallMs) => {
      const result = { ...RESULT, endedAtWallMs }
      const signed = signResult(result, BUILDER)
      countersigning.add({ result, signed })
      return { result, signed: countersignResult(signed, OWNER) }
    })
    assert.deepEqual(await countersigning.results(), expected)
    assert.deepEqual(await countersigning.results(), expected)
  })
