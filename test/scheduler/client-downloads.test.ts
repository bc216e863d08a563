/** How long clients hold their outputs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { blobOf } from '../../src/wire/core/tree.ts'
import type { DownloadReport } from '../../src/wire/jobs/download-report.ts'
import { derivation, requestId } from './samples.ts'
import { World } from './world.ts'

/** The request `r` has two outputs, and its client reports from the start. */
function openWorld() {
  const world = new World()
  world.node('n1', { cpus: 2, roles: ['worker', 'store'] })
  world.submit('r', [derivation('a'), derivation('b')], { takesCopy: true })
  const report = (more: Partial<DownloadReport> = {}) =>
    world.apply({ type: 'download', request: requestId('r'), client: 'ann', ...more })
  report()
  const outputOf = (name: string) => world.step('r', name).outputs?.['out'] ?? assert.fail()
  return { world, report, outputOf, held: () => [...world.scheduler.downloads.held()] }
}

test('client downloads: each client holds the outputs that it has not written', () => {
  const { world, report, outputOf, held } = openWorld()
  assert.deepEqual(held(), [])
  world.buildAll()
  assert.deepEqual(held(), [outputOf('a'), outputOf('b')])
  report({ written: [blobOf(outputOf('a'))?.digest ?? assert.fail()] })
  assert.deepEqual(held(), [outputOf('b')])
  report({ client: 'bob' })
  report({ isLast: true })
  assert.deepEqual(held(), [outputOf('a'), outputOf('b')])
  report({ client: 'bob', isLast: true })
  assert.deepEqual(held(), [])
})

test('client downloads: a hold ends after a minute of silence, or an hour after its request', () => {
  const { world, report, held } = openWorld()
  world.buildAll()
  world.pass(59_000)
  assert.equal(held().length, 2)
  world.pass(1_000)
  assert.equal(held().length, 0)
  const counts = Array.from({ length: 72 }, () => {
    report()
    const count = held().length
    world.pass(50_000, 5_000)
    return count
  })
  assert.deepEqual(counts.slice(-2), [2, 0])
})

test('client downloads: without reports, a failed request keeps its outputs while its jobs are cancelled', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a'), derivation('b')], { takesCopy: true })
  node.take()
  const [built = ''] = node.names
  node.build()
  node.take()
  node.fail()
  const { endedAtWall = 0 } = world.request('r')
  assert.deepEqual(
    [2_999, 3_000].map((ms) => [...world.scheduler.downloads.guessed(endedAtWall + ms)]),
    [[world.step('r', built).outputs?.['out']], []],
  )
})
