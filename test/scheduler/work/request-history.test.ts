/** One member or token cannot evict the finished requests of others. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { retainedEvents } from '../../../src/node/coordinator/blobs/retained-events.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { derivation, requestId } from '../samples.ts'
import { World } from '../world.ts'
import { FINISHED_STEPS_MAX } from '../../../src/scheduler/state/request-history.ts'

function finishBuilds(world: World, user: string, count: number, totalBytes = 0): void {
  for (let at = 0; at < count; at++)
    world.apply({
      type: 'build',
      id: `r-${sha256(`${user} ${at}`).slice(0, 12)}`,
      title: 'make',
      user,
      events: { digest: sha256(user), size: 1, totalBytes },
      verdict: { state: 'done', text: '' },
    })
}

const countOf = (world: World, user: string): number =>
  [...world.scheduler.state.finished].filter(({ wire }) => wire.user === user).length

test('history: a flood of builds evicts only builds of its own token', () => {
  const world = new World()
  finishBuilds(world, 'ann', 600)
  finishBuilds(world, 'token:ci', 10)
  finishBuilds(world, 'token:reader', 1_100)
  world.restart()
  assert.deepEqual(
    ['ann', 'token:ci', 'token:reader'].map((user) => countOf(world, user)),
    [600, 10, 1_000],
  )
  for (let at = 0; at < 60; at++) finishBuilds(world, `token:many-${at}`, 50)
  assert.deepEqual(
    [countOf(world, 'ann'), countOf(world, 'token:ci'), world.scheduler.state.finished.size],
    [600, 10, 4_000],
  )
})

test('history: a huge request neither evicts others nor is evicted by them', () => {
  const world = new World()
  const heavy = derivation('heavy', {
    args: Array.from({ length: FINISHED_STEPS_MAX / 25 }, () => 'x'.repeat(26 * 4096)),
  })
  const requests = [
    ['small', 'ann', derivation('a')],
    ['earlier', 'bob', derivation('b')],
    ['huge', 'bob', heavy],
    ['later', 'bob', derivation('c')],
  ] as const
  for (const [name, user, one] of requests) {
    world.submit(name, [one], { user })
    world.cancel(name)
  }
  assert.deepEqual(
    [...world.scheduler.state.requests.keys()],
    requests.map(([name]) => requestId(name)),
  )
})

test('history: the events of one token leave room for those of others', () => {
  const world = new World()
  finishBuilds(world, 'ann', 3, 2 ** 27)
  finishBuilds(world, 'token:reader', 100, 2 ** 27)
  const kept = [...retainedEvents(world.scheduler.state.requests.values())]
  assert.deepEqual(
    [kept.filter(({ digest }) => digest === sha256('ann')).length, kept.length],
    [3, 16],
  )
})
