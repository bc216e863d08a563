/** What `mesh jobs` says of a job that failed without an attempt. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobDetailLines } from '../../../src/cli/views/query-views.ts'
import { jobView } from '../../../src/scheduler/explain/views.ts'
import { derivation, GIB } from '../../scheduler/samples.ts'
import { World } from '../../scheduler/world.ts'

test('jobs: a job that no node can run shows the reason', () => {
  const world = new World()
  world.node('n1')
  world.submit('r', [derivation('a', { memoryBytes: 999 * GIB })], { noWait: true })
  const view = jobView(world.scheduler, world.step('r', 'a'), world.eventTime)
  const [, state] = jobDetailLines(view, {
    style: { colour: false, unicode: true },
    width: undefined,
    nowWallMs: world.eventTime.wallMs,
  })
  assert.match(
    state ?? '',
    /^ {2}state {5}failed: MESH0301: no node matches; closest is n1: memory/,
  )
})
