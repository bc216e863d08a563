/** Memory used by a burst of work is returned to the OS once the node is idle. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { keepHeapTrimmed, processHeapControls } from '../../../src/node/process/trim-heap.ts'
import { StepClock } from '../../store/support.ts'
import { lacks } from '../../support/needs.ts'
import { DIST } from '../../support/programs.ts'

const MIB = 1024 * 1024

test('trim heap: the heap is trimmed while the node is idle, and not while it is busy', () => {
  const clock = new StepClock()
  let [busyShare, trims] = [0, 0]
  keepHeapTrimmed(clock, {
    busyShare: () => busyShare,
    residentBytes: () => 100 * MIB,
    collectGarbage: () => undefined,
    trim: () => void trims++,
  })
  const trimsAfter = (share: number): number => {
    busyShare = share
    clock.step(10_000)
    return trims
  }
  assert.deepEqual([0, 0.5, 0.02, 0.01].map(trimsAfter), [1, 1, 1, 2])
})

test('trim heap: a busy node is trimmed only while it is large and grows, and without a GC', () => {
  const clock = new StepClock()
  let [mebibytes, trims] = [100, 0]
  keepHeapTrimmed(clock, {
    busyShare: () => 0.5,
    residentBytes: () => mebibytes * MIB,
    collectGarbage: () => assert.fail('a GC would pause a busy node'),
    trim: () => void trims++,
  })
  clock.step(10_000)
  const trimsAt = (size: number): number => {
    mebibytes = size
    clock.step(1_000)
    return trims
  }
  assert.deepEqual([299, 300, 300, 331, 332, 200, 290, 310].map(trimsAt), [0, 1, 1, 1, 2, 2, 2, 3])
})

test('trim heap: the addon releases the pages of freed buffers that lie between live buffers', (context) => {
  const compiled = join(DIST, 'node/process')
  if (!existsSync(join(compiled, `addon-${process.arch}.node`)))
    return context.skip(lacks('cc') || 'the addon was not compiled')
  const module = join(import.meta.dirname, '../../../src/node/process')
  const script = `const addon = require(process.argv[1] + '/addon.ts').loadAddon(process.argv[2])
    const allocate = () =>
      Array.from({ length: 1000 }, () => Buffer.alloc(64 * 1024, 1)).filter((_, at) => at % 10 === 9)
    const buffers = allocate()
    gc()
    gc()
    const before = process.memoryUsage.rss()
    addon.trim?.()
    console.log(before - process.memoryUsage.rss(), buffers.length)`
  const givenBytes = (directory: string): number =>
    Number.parseInt(
      execFileSync(process.execPath, ['--expose-gc', '-e', script, module, directory]).toString(),
    )
  assert(givenBytes(compiled) > 40 * MIB)
  assert(givenBytes(import.meta.dirname) < 10 * MIB)
})

test('trim heap: garbage from a burst of work is released', () => {
  // In a process of its own: with other test files in it, the heap may be too large to be collected.
  const script = `const heap = require(process.argv[1]).${processHeapControls.name}()
    const mebibytes = () => require('node:v8').getHeapStatistics().total_physical_size / 2 ** 20
    const burst = Array.from({ length: 250_000 }, (_, at) => new Map([[at, [at]]]))
    const peak = mebibytes()
    burst.length = 0
    heap.collectGarbage()
    console.log(peak - mebibytes())`
  const module = join(import.meta.dirname, '../../../src/node/process/trim-heap.ts')
  const given = Number.parseFloat(execFileSync(process.execPath, ['-e', script, module]).toString())
  assert(given > 32, `${given} MiB were given back`)
})
