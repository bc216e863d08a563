/** What a failure blocks, and when a request ends. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { blockingOf, causeOfSkip } from '../../src/scheduler/explain/blocking.ts'
import { expectedEndOf } from '../../src/scheduler/explain/request-end.ts'
import type { Step } from '../../src/scheduler/state/model.ts'
import { derivation } from './samples.ts'
import { World } from './world.ts'

function above(step: Step, found = new Set<Step>()): Set<Step> {
  for (const one of step.dependents) if (!found.has(one)) above(one, found.add(one))
  return found
}

test('blocking: each failure counts its dependents, and each of those names one of its causes', async () => {
  const LEAVES = 40
  const needs = fc.array(fc.array(fc.nat(), { minLength: 1, maxLength: 3 }), { maxLength: 40 })
  await fc.assert(
    fc.property(needs, (lists) => {
      const world = new World()
      const node = world.node('n1', { cpus: 1 })
      const jobs = [...Array.from({ length: LEAVES }, () => []), ...lists].map((list, at) =>
        derivation(`d${at}`, { after: [...new Set(list.map((one) => `d${one % at}`))] }),
      )
      const request = world.submit('r', jobs, { keepGoing: true })
      for (let count = 0; count < LEAVES; count++) {
        node.take()
        node.fail()
      }
      const { counts, causes } = blockingOf(request)
      assert.deepEqual([counts.size, causes.size], [LEAVES, lists.length])
      for (const [failed, count] of counts) assert.equal(count, above(failed).size)
      for (const [step, cause] of causes) {
        const blockers = [...counts.keys()].filter((failed) => above(failed).has(step))
        assert.equal(counts.get(cause), Math.max(...blockers.map((one) => above(one).size)))
        assert(blockers.includes(cause) && blockers.some((one) => one === causeOfSkip(step)))
      }
    }),
    { numRuns: 20 },
  )
})

test('request end: it is estimated from earlier runs, and left out without them', () => {
  const MINUTE_MS = 60_000
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  const submit = (name: string) =>
    world.submit(
      name,
      ['a', 'b', 'c'].map((one) => derivation(one, { sources: [name] })),
    )
  const minutesLeft = (name: string): number | undefined => {
    const time = world.eventTime
    const endMs = expectedEndOf(world.scheduler, world.request(name), time)
    return endMs === undefined ? undefined : Math.round((endMs - time.wallMs) / MINUTE_MS)
  }
  submit('first')
  for (let count = 0; count < 3; count++) {
    node.take()
    world.pass(10 * MINUTE_MS, 5_000)
    if (count === 0) assert.equal(minutesLeft('first'), undefined)
    node.build(undefined, undefined, {
      usage: { wallMs: 10 * MINUTE_MS, cpuMs: 0, maxRssBytes: 0 },
    })
  }
  submit('second')
  node.take()
  world.pass(4 * MINUTE_MS, 5_000)
  assert.equal(minutesLeft('second'), 26)
  world.pass(30 * MINUTE_MS, 5_000)
  assert.equal(minutesLeft('second'), undefined, 'the job has outrun its history')
})
