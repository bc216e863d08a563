/** Tests invalidating results after a build input was corrupted: locally at once, and at the coordinator when it is reachable. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { tasksOn } from '../../support/tasks.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { ResultInvalidator } from '../../../src/node/machine/result-invalidator.ts'
import type { Invalidation } from '../../../src/wire/jobs/invalidation.ts'
import { log, StepClock, turnOver } from '../../store/support.ts'

interface Scene {
  readonly clock: StepClock
  readonly invalidator: ResultInvalidator
  /** Invalidations applied locally. */
  readonly here: Invalidation[]
  readonly told: unknown[]
  /** Error that calls to the coordinator throw. */
  problem: MeshError | undefined
}

function setUp(): Scene {
  const clock = new StepClock()
  const here: Invalidation[] = []
  const told: unknown[] = []
  const invalidator = new ResultInvalidator({
    tasks: tasksOn(clock),
    log,
    actions: { withdraw: async (_name, period) => here.push(period) },
    name: 'w1',
    async askOwner(path, body) {
      told.push([path, JSON.parse(body)])
      if (scene.problem !== undefined) throw scene.problem
      return { forgotten: 1 }
    },
  })
  const scene: Scene = { clock, invalidator, here, told, problem: undefined }
  return scene
}

const span = (sinceWallMs: number, untilWallMs: number): Invalidation => ({
  sinceWallMs,
  untilWallMs,
})

test('invalidation: an offline coordinator receives all invalidations when it returns', async () => {
  const scene = setUp()
  using invalidator = scene.invalidator
  scene.problem = new MeshError('MESH0120', 'the root is not reached')
  await invalidator.invalidate(span(20, 30))
  await invalidator.invalidate(span(10, 15))
  assert.deepEqual(scene.here, [span(20, 30), span(10, 15)])
  scene.problem = undefined
  while (scene.told.length < 2) {
    scene.clock.step(60_000)
    await turnOver()
  }
  for (let turn = 0; turn < 5; turn++) {
    scene.clock.step(60_000)
    await turnOver()
  }
  assert.deepEqual(scene.told, [
    ['/api/doubts', span(20, 30)],
    ['/api/doubts', span(10, 30)],
  ])
})
