/** The hash table behind the detection of equal files. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { KeySet } from '../../src/files/key-set.ts'
import { Dice } from '../sim/dice.ts'

test('a key set agrees with a Set while it grows', () => {
  const dice = new Dice(1)
  const keys = [1, 2 ** 30, ...Array.from({ length: 1_000 }, () => dice.between(1, 2 ** 30))]
  const [set, model] = [new KeySet(), new Set<number>()]
  for (const key of [...keys, ...keys]) {
    const isKnown = model.has(key)
    assert.deepEqual([set.has(key), set.intersects(KeySet.of(key))], [isKnown, isKnown])
    assert.equal(set.add(key), !isKnown)
    assert.equal(set.size, model.add(key).size)
  }
})
