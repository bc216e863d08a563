/** Polling of a running build: the slow directory scan must not delay the process limit check. */
import assert from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { BuildLimitPoller } from '../../../src/worker/running/build-limit-poller.ts'
import type { BuildEnd } from '../../../src/worker/executor/executor-protocol.ts'
import { SimClock } from '../../sim/sim-clock.ts'
import { temporaryDirectory } from '../../store/support.ts'

function watched(directory: string) {
  const clock = new SimClock()
  const group = { refused: 0 }
  const ends: BuildEnd[] = []
  mkdirSync(join(directory, 'out'))
  const limits = () => ({ processesMax: 60, maxOutputBytes: 1000 })
  const disk = { freeBytes: 10_000 }
  const deps = { clock, cgroup: group, freeBytesAt: () => disk.freeBytes }
  new BuildLimitPoller(deps, directory, limits, (end) => ends.push(end)).start()
  /** Advances the clock synchronously, so that a running directory scan cannot finish. */
  const pass = (seconds: number): void => {
    const untilMs = clock.nowMs() + 1000 * seconds
    while (clock.step(untilMs));
  }
  return { group, disk, ends, pass }
}

test('build-limit-poller: hitting the process limit is detected within a second, even during a slow directory scan', async () => {
  using directory = temporaryDirectory()
  const { group, ends, pass } = watched(directory.path)
  pass(6)
  await setImmediate()
  group.refused = 1
  pass(1)
  assert.deepEqual(ends, [{ kind: 'limit', limit: 'processes', value: 60 }])
  pass(100)
  assert.equal(ends.length, 1)
})

for (const [lostBytes, seconds] of [
  [1001, 50],
  [1000, 500],
] as const)
  test(`build-limit-poller: after a scan of 5 s, the next one waits ${seconds} s if the disk loses ${lostBytes} bytes`, async () => {
    using directory = temporaryDirectory()
    const { disk, ends, pass } = watched(directory.path)
    pass(6)
    await setImmediate()
    writeFileSync(join(directory.path, 'out/large'), Buffer.alloc(1001))
    disk.freeBytes -= lostBytes
    pass(seconds - 6)
    await setImmediate()
    assert.deepEqual(ends, [])
    pass(1)
    await setImmediate()
    assert.deepEqual(ends, [{ kind: 'limit', limit: 'output', value: 1000 }])
  })
