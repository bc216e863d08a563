/** Tests that a node accepts commands from a parent restored from backup, but not from a stale process. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { StaleParentFence } from '../../../src/scheduler/tree/fence.ts'
import { derivation } from '../samples.ts'
import { TreeWorld } from '../tree-world.ts'

const peerId = 'root'

test('fence: a parent process that predates the current one is rejected', () => {
  const fence = new StaleParentFence()
  assert(fence.admits(fence.meet({ peerId, boot: 'old' }, 0), 5))
  assert(fence.admits(fence.meet({ peerId, boot: 'new', upMs: 100 }, 1_000), 6))
  // A process is stale if it was seen earlier, or if its uptime shows that it started earlier.
  assert(!fence.admits(fence.meet({ peerId, boot: 'old' }, 2_000), 5))
  assert(!fence.admits(fence.meet({ peerId, boot: 'unmet', upMs: 1_500 }, 2_000), 4))
  assert(fence.admits(fence.meet({ peerId: 'other', boot: 'old', upMs: 1_500 }, 2_000), 1))
  assert(fence.admits(fence.meet({ peerId, boot: 'new', upMs: 2_100 }, 3_000), 6))
})

test('fence: a newer parent process is accepted even with a lower epoch, and older processes are then rejected', () => {
  for (const upMs of [500, undefined]) {
    const fence = new StaleParentFence()
    assert(fence.admits(fence.meet({ peerId, boot: 'first' }, 0), 2))
    assert(fence.admits(fence.meet({ peerId, boot: 'before' }, 1_000), 9))
    const restored = fence.meet({ peerId, boot: 'restored', upMs }, 2_000)
    assert(fence.admits(restored, 3))
    assert(!fence.admits(restored, 2))
    assert(!fence.admits(fence.meet({ peerId, boot: 'first' }, 3_000), 2))
  }
})

for (const restored of ['root', 'middle'] as const)
  for (const backMs of [0, 3_600_000])
    test(`fence: jobs run after the ${restored} is restored, with its clock ${backMs} ms behind`, () => {
      const world = new TreeWorld()
      const root = world.node('root')
      const middle = world.node('middle', { parent: root })
      const leaf = world.node('leaf', { parent: middle, cpus: 2 })
      const node = { root, middle }[restored]
      const backupLength = node.facts.length
      for (let start = 0; start < 2; start++) {
        world.pass(1_000)
        node.restart()
      }
      const { epoch } = node.scheduler.state
      world.pass(1_000)
      node.facts.length = backupLength
      node.wallSkewMs = -backMs
      node.restart()
      // Older versions compare only the epoch.
      assert.equal(node.scheduler.state.epoch > epoch, backMs === 0)
      root.submit('r', [derivation('a')])
      assert.deepEqual(leaf.names, ['a'])
    })

test('fence: a stale root starts nothing, learns that it is ignored, and uses other nodes', () => {
  const world = new TreeWorld()
  const stale = world.node('root')
  const worker = world.node('worker', { parent: stale, cpus: 2 })
  world.pass(1_000)
  const current = world.node('root')
  for (const parent of [current, stale]) {
    worker.disconnect()
    worker.connect(parent)
    world.pass(1_000)
  }
  stale.submit('r', [derivation('a')])
  const attempts = (): string[][] =>
    (stale.step('r', 'a').job?.attempts ?? []).map(({ node, state }) => [node.name, state])
  assert.deepEqual(attempts(), [['worker', 'leased']])
  assert(worker.scheduler.isParentRefused)

  const other = world.node('other', { parent: stale, cpus: 2 })
  world.pass(20_000)
  assert.deepEqual([worker.names, other.names], [[], ['a']])
  assert.deepEqual(attempts(), [
    ['worker', 'cancelled'],
    ['other', 'building'],
  ])
  assert.equal(stale.scheduler.nodes.get(worker.peerId)?.ignoresOrders, true)

  stale.restart()
  assert(!worker.scheduler.isParentRefused)
  assert.equal(stale.scheduler.nodes.get(worker.peerId)?.state, 'ready')
})
