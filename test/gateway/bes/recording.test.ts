/** The verdict of a build whose stream breaks, or whose coordinator or store fails. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { pino } from 'pino'
import { MeshError } from '../../../src/base/errors.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { BuildRecording } from '../../../src/gateway/bes/recording.ts'
import type { BuildDescription } from '../../../src/wire/jobs/build-details.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { finished } from './events.ts'

function openWorld(store = openMemoryBlobStore()) {
  const clock = new ManualClock()
  const root: { isDown: boolean; build: BuildDescription } = { isDown: false, build: {} }
  const deps = {
    clock,
    store,
    random: systemRandom(),
    log: pino({ level: 'silent' }),
    signal: new AbortController().signal,
  }
  return {
    root,
    start: (): BuildRecording => {
      const recording = new BuildRecording(
        {
          ...deps,
          flushReports: async () => undefined,
          fetch: async () => [],
          replicate: () => undefined,
        },
        {
          user: 'ann',
          restrict: async () => undefined,
          async update(update) {
            if (root.isDown) throw new MeshError('MESH0120', 'the root is down')
            return Object.assign(root.build, update)
          },
        },
        'id',
      )
      void recording.run()
      return recording
    },
    pass: async (seconds: number): Promise<void> => {
      for (let count = 0; count < seconds; count++) {
        clock.step(1_000)
        await nextTurn()
      }
    },
  }
}

test('build events: a broken stream fails its build, unless it is resent', async () => {
  const { root, start, pass } = openWorld()
  start().disconnect()
  await pass(5)
  const retry = start()
  await pass(60)
  assert.equal(root.build.verdict?.state, undefined)
  retry.disconnect()
  await pass(20)
  assert.match(JSON.stringify(root.build.verdict), /failed.*killed/)
})

test('build events: Bazel does not wait for a root that is down, which gets the verdict later', async () => {
  const { root, start, pass } = openWorld()
  root.isDown = true
  const recording = start()
  await recording.add(finished(8))
  await recording.finish()
  await pass(60)
  root.isDown = false
  await pass(10)
  assert.equal(root.build.verdict?.state, 'cancelled')
})

test('build events: a full store loses the events but not the verdict', async () => {
  const { root, start } = openWorld(openMemoryBlobStore({ bytesMax: 0 }))
  const recording = start()
  await recording.add(finished(0))
  await recording.finish()
  assert.deepEqual([root.build.verdict?.state, root.build.events], ['done', undefined])
})
