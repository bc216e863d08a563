/** Memory that a burst of work took is given back once the node has little to do. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { giveMemoryBack, ownMemory } from '../../../src/node/process/give-back.ts'
import { StepClock } from '../../store/support.ts'
import { lacks } from '../../support/needs.ts'
import { DIST } from '../../support/programs.ts'

const MIB = 1024 * 1024

test('give back: what a burst left is collected when the node is idle, once', () => {
  const clock = new StepClock()
  let [takenBytes, busyShare, count, trims] = [60 * MIB, 0, 0, 0]
  const giving = giveMemoryBack(clock, {
    takenBytes: () => takenBytes,
    busyShare: () => busyShare,
    collect() {
      count++
      takenBytes = 50 * MIB
    },
    trim: () => void trims++,
  })
  const countAfter = (bytes: number, share: number): number => {
    ;[takenBytes, busyShare] = [bytes, share]
    clock.step(10_000)
    return count
  }
  assert.equal(countAfter(60 * MIB, 0), 1)
  assert.equal(countAfter(50 * MIB, 0), 1)
  assert.equal(countAfter(61 * MIB, 0), 1)
  assert.deepEqual([countAfter(61 * MIB, 0), trims], [1, 3])
  assert.equal(countAfter(200 * MIB, 0.5), 1)
  assert.equal(countAfter(200 * MIB, 0.01), 2)
  assert.deepEqual([countAfter(50 * MIB, 0.5), trims], [2, 4])
  giving[Symbol.dispose]()
  assert.equal(countAfter(200 * MIB, 0), 2)
})

test('give back: a collection that left much is repeated, less and less often, until that is gone', () => {
  const clock = new StepClock()
  let [takenBytes, liveBytes] = [60 * MIB, 50 * MIB]
  const atLooks: number[] = []
  let looks = 0
  using giving = giveMemoryBack(clock, {
    takenBytes: () => takenBytes,
    busyShare: () => 0,
    collect() {
      atLooks.push(looks)
      takenBytes = liveBytes
    },
    trim() {},
  })
  void giving
  for (looks = 1; looks <= 200; looks++) {
    if (looks === 10) [takenBytes, liveBytes] = [90 * MIB, 80 * MIB]
    if (looks === 30) liveBytes = 55 * MIB
    clock.step(10_000)
  }
  assert.deepEqual([atLooks, takenBytes], [[1, 10, 14, 22, 38], 55 * MIB])
})

test('give back: a collection leaves less than there was', () => {
  const memory = ownMemory()
  const garbage = new Map(Array.from({ length: 400_000 }, (_, at) => [at, { at }]))
  const before = memory.takenBytes()
  garbage.clear()
  memory.collect()
  assert(memory.takenBytes() < before - 10 * MIB)
})

test('give back: pages of freed buffers between living ones go back, where the addon is there', (context) => {
  const compiled = join(DIST, 'node/process')
  if (!existsSync(join(compiled, `addon-${process.arch}.node`)))
    return context.skip(lacks('cc') || 'the addon was not compiled')
  const module = join(import.meta.dirname, '../../../src/node/process')
  const script = `const addon = require(process.argv[1] + '/addon.ts').loadAddon(process.argv[2])
    const memory = require(process.argv[1] + '/give-back.ts').ownMemory(addon)
    let buffers = Array.from({ length: 1000 }, () => Buffer.alloc(64 * 1024, 1))
    buffers = buffers.filter((_, at) => at % 10 === 9)
    memory.collect()
    const before = process.memoryUsage.rss()
    memory.trim()
    console.log(before - process.memoryUsage.rss(), buffers.length)`
  const givenBytes = (directory: string): number =>
    Number.parseInt(execFileSync(process.execPath, ['-e', script, module, directory]).toString())
  assert(givenBytes(compiled) > 40 * MIB)
  assert(givenBytes(import.meta.dirname) < 10 * MIB)
})
