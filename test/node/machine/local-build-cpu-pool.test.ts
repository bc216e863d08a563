/** Local builds outside the mesh that reserve CPUs of a node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  divideCpusAmongBuilds,
  LocalBuildCpuPool,
} from '../../../src/node/machine/local-build-cpu-pool.ts'
import { MeshError } from '../../../src/base/errors.ts'

test('local builds: CPUs are reserved until the build ends', () => {
  let changes = 0
  const pool = new LocalBuildCpuPool(8)
  pool.follow(() => (changes += 1))
  const one = pool.take({ cpus: 3 })
  assert.deepEqual([one.cpus, pool.taken, changes], [3, 3, 1])
  one[Symbol.dispose]()
  one[Symbol.dispose]()
  assert.deepEqual([pool.taken, changes], [0, 2])
})

test('local builds: each mesh build keeps one CPU, and local builds share the rest equally', () => {
  const pool = new LocalBuildCpuPool(8)
  pool.setPool(8, 2)
  const heard: number[] = []
  const one = pool.take({ cpus: 8, onShare: (cpus) => heard.push(cpus) })
  assert.equal(one.cpus, 6)
  const two = pool.take({ cpus: 2 })
  assert.deepEqual([one.cpus, two.cpus, heard], [4, 2, [4]])
  two.want(8)
  assert.deepEqual([one.cpus, two.cpus, heard], [3, 3, [4, 3]])
  pool.setPool(1, 2)
  assert.deepEqual([one.cpus, two.cpus], [1, 1], 'they run, and are never told of nothing')
  two[Symbol.dispose]()
  pool.setPool(8, 0)
  assert.deepEqual([one.cpus, heard.at(-1)], [8, 8])
})

test('local builds: more than 64 are rejected', () => {
  const pool = new LocalBuildCpuPool(8)
  for (let count = 0; count < 64; count += 1) pool.take({ cpus: 1 })
  assert.throws(
    () => pool.take({ cpus: 1 }),
    (error) => error instanceof MeshError && error.code === 'MESH0211' && /64/.test(error.message),
  )
})

test('local builds: the shares fit the available CPUs, but each gets at least one', async () => {
  await fc.assert(
    fc.property(
      fc.nat(64),
      fc.nat(8),
      fc.array(fc.integer({ min: 1, max: 16 }), { maxLength: 10 }),
      (slots, builds, wanted) => {
        const shares = divideCpusAmongBuilds(slots, builds, wanted)
        const sum = shares.reduce((total, cpus) => total + cpus, 0)
        assert.ok(sum <= Math.max(wanted.length, slots - builds))
        for (const [at, cpus] of shares.entries()) assert.ok(cpus >= 1 && cpus <= (wanted[at] ?? 0))
      },
    ),
  )
})
