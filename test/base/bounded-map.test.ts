/** BoundedMap against a list as its model. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { BoundedMap } from '../../src/base/bounded-map.ts'

test('bounded-map: any sequence of changes evicts the oldest keys, and reports each eviction', async () => {
  const change = fc.tuple(fc.nat(99), fc.nat(80))
  await fc.assert(
    fc.property(
      fc.nat(40),
      fc.array(change, { maxLength: 500, size: 'max' }),
      (sizeMax, changes) => {
        const evicted: number[] = []
        const map = new BoundedMap<number, true>(sizeMax, (key) => void evicted.push(key))
        let keys: number[] = []
        for (const [roll, key] of changes) {
          const others = keys.filter((other) => other !== key)
          if (roll === 50) {
            map.clear()
            keys = []
          } else if (roll < 10) {
            map.delete(key)
            keys = others
          } else if (roll < 50) {
            map.setNewest(key, true)
            keys = [...others, key]
          } else {
            if (roll < 60) assert(map.getOrInsertComputed(key, () => true))
            else if (roll < 70) assert(map.getOrInsert(key, true))
            else map.set(key, true)
            keys = [...new Set([...keys, key])]
          }
          assert.deepEqual(evicted.splice(0), keys.splice(0, keys.length - sizeMax))
          assert.deepEqual([...map.keys()], keys)
        }
      },
    ),
  )
})
