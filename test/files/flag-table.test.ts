/** The hash table behind the detection of equal files. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { FlagTable } from '../../src/files/flag-table.ts'
import { Dice } from '../sim/dice.ts'

test('a flag table agrees with a Map while it grows', () => {
  const dice = new Dice(1)
  const keys = [
    0,
    2 ** 30 - 1,
    ...Array.from({ length: 1_000 }, () => dice.between(0, 2 ** 30 - 1)),
  ]
  const [table, model] = [new FlagTable(), new Map<number, boolean>()]
  for (const key of [...keys, ...keys, ...keys]) {
    assert.equal(table.get(key), model.get(key))
    const flag = dice.chance(0.5)
    table.set(key, flag)
    model.set(key, flag)
  }
})
