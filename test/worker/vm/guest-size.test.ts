/** Tests how many CPUs, how much memory and how large a disk a VM gets. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { guestDiskSizeOf, guestSizeOf } from '../../../src/worker/vm/guest-size.ts'

const MIB = 1024 * 1024
const LARGE = { cpus: 8, memoryBytes: 65_536 * MIB }

test("guest-size: without a declared memory limit, a VM gets its share of the worker's memory, up to 2 GiB per CPU", () => {
  assert.deepEqual(guestSizeOf({ jobs: 4 }, LARGE), { cpus: 4, memoryBytes: 8192 * MIB })
  assert.equal(
    guestSizeOf({ jobs: 2 }, { cpus: 8, memoryBytes: 4500 * MIB }).memoryBytes,
    1024 * MIB,
  )
  assert.equal(guestSizeOf({}, { cpus: 64, memoryBytes: 4096 * MIB }).memoryBytes, 512 * MIB)
  assert.equal(guestSizeOf({ jobs: 384 }, LARGE).cpus, 255)
})

test('guest-size: guest memory covers the build and the kernel, rounded to a few sizes', () => {
  const sizes = new Set<number>()
  for (let mib = 1; mib <= 16_384; mib++) {
    const { memoryBytes } = guestSizeOf({ memoryLimitBytes: mib * MIB }, LARGE)
    assert(
      memoryBytes >= (mib + 160) * MIB && memoryBytes <= Math.max(512, 1.3 * (mib + 170)) * MIB,
    )
    sizes.add(memoryBytes)
  }
  assert.equal(sizes.size, 22)
  const kernel = { kind: 'own', digest: undefined } as const
  const guest = { system: '', isRoot: false, kernel, reservedBytes: 4096 * MIB }
  assert.equal(guestSizeOf({ guest }, LARGE).memoryBytes, 5120 * MIB)
})

test("guest-size: a VM's disk exceeds the build's disk limit, but not the host's maximum file size", () => {
  assert.deepEqual(guestDiskSizeOf({ diskLimitBytes: 100 * MIB }), {
    limitBytes: 100 * MIB,
    sizeBytes: 179 * MIB,
  })
  assert(guestDiskSizeOf({ diskLimitBytes: 2 ** 50 }).sizeBytes < 2 ** 44)
})
