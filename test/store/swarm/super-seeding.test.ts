/** A seed sends one copy into each group of nodes that can reach each other, without waiting for a timeout. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { ChunkSet } from '../../../src/store/swarm/chunk-set.ts'
import { SuperSeeding } from '../../../src/store/swarm/super-seeding.ts'

const CHUNKS = 64

for (const groups of [['abcd'], ['ab', 'cd'], ['a', 'b', 'cd']])
  test(`super-seeding: a seed offers one copy of the blob to each isolated peer group (${groups.join(', ')})`, () => {
    const seed = new SuperSeeding(
      { random: systemRandom() },
      { lengths: Array.from({ length: CHUNKS }, () => 2 ** 18) },
    )
    const nodes = groups.flatMap((group) => group.split('').map((id) => ({ id, group })))
    for (const { id, group } of nodes) {
      seed.add(id, new ChunkSet(CHUNKS), 0)
      seed.setNeighbours(id, group.replace(id, '').split(''))
    }
    const offered = new Map(groups.map((group) => [group, new Array<number>()]))
    for (let round = 0; round < CHUNKS; round++)
      for (const { id, group } of nodes) {
        const shown = seed.next(id, 0)
        for (const chunk of shown !== undefined && 'added' in shown ? shown.added : []) {
          seed.sent(id, chunk, 0)
          offered.get(group)?.push(chunk)
        }
      }
    for (const chunks of offered.values())
      assert.deepEqual([chunks.length, new Set(chunks).size], [CHUNKS, CHUNKS])
  })
