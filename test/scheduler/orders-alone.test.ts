/** Tests drains and CPU limits set on a child while the root is unreachable. The latest command wins. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { forwardNodeCommands } from '../../src/node/coordinator/uplink/forward-node-commands.ts'
import type { OperatorAction } from '../../src/scheduler/state/events.ts'
import { DrainRequest, UndrainRequest } from '../../src/wire/api/api.ts'
import { NodeCpuOverrideRequest } from '../../src/wire/machines/cpu-overrides.ts'
import { HEARTBEAT_MS } from '../../src/wire/work/work-messages.ts'
import { log } from '../store/support.ts'
import { TreeWorld, type TreeNode } from './tree-world.ts'

function pull(node: TreeNode, lever: OperatorAction): void {
  node.apply({ type: 'lever', lever, by: 'ann' })
  node.world.settle()
}
const drained = (selector: string): OperatorAction => ({
  kind: 'drain',
  order: { selector, reason: '', deadlineMs: null },
})
const slotted = (selector: string, cpus: number | null): OperatorAction => ({
  kind: 'slots',
  order: { selector, cpus, forMs: null, reason: '' },
})

/** Parses a request as the root's API does. */
function leverOf(path: string, body: string): OperatorAction {
  const order: unknown = JSON.parse(body)
  switch (path) {
    case '/api/nodes/drain':
      return { kind: 'drain', order: DrainRequest.parse(order) }
    case '/api/nodes/undrain':
      return { kind: 'undrain', ...UndrainRequest.parse(order) }
    case '/api/nodes/slots':
      return { kind: 'slots', order: NodeCpuOverrideRequest.parse(order) }
    default:
      return assert.fail(path)
  }
}

const READY = ['ready', 'ready']
const DRAINED = ['drained', 'drained']

class Cut {
  readonly world = new TreeWorld()
  readonly top = this.world.node('top')
  readonly leaf = this.world.node('leaf', { parent: this.top, cpus: 4 })

  /** Runs `work` while the leaf is disconnected from the root. */
  alone(work: () => void): void {
    this.leaf.disconnect()
    this.world.pass(1_000)
    work()
    this.world.pass(1_000)
    this.leaf.connect(this.top)
    this.world.settle()
  }

  /** Forwards the leaf's commands to the root, which responds with `status`. */
  async handUp(status = 200): Promise<void> {
    const { leaf, top, world } = this
    await forwardNodeCommands({
      driver: {
        scheduler: leaf.scheduler,
        moment: () => ({ nowMs: world.nowMs, wallMs: 0, ownBlobBytes: 0 }),
        applyDurably: async (event) => leaf.apply(event),
      },
      log,
      ask: async (path, body) => {
        if (status === 200) pull(top, leverOf(path, body))
        return { status, body: '' }
      },
    })
    world.pass(HEARTBEAT_MS)
  }

  /** The leaf's state as seen by itself and by the root. */
  get states(): (string | undefined)[] {
    const { leaf, top } = this
    return [leaf, top].map(({ scheduler }) => scheduler.nodes.get(leaf.peerId)?.state)
  }
}

test('offline commands: a root drain that is lifted locally stays lifted after reconnecting', async () => {
  const tree = new Cut()
  pull(tree.top, drained('leaf'))
  tree.alone(() => {
    assert.equal(tree.states[0], 'drained')
    pull(tree.leaf, { kind: 'undrain', selector: 'leaf' })
    assert.equal(tree.states[0], 'ready')
  })
  assert.equal(tree.states[0], 'ready', 'the top still names the drain')
  await tree.handUp()
  assert.deepEqual(tree.states, READY)
  pull(tree.top, drained('leaf'))
  assert.deepEqual(tree.states, DRAINED, 'a later one holds')
})

test('offline commands: a drain set while the root is unreachable is later passed to the root, which can undo it', async () => {
  const tree = new Cut()
  tree.alone(() => pull(tree.leaf, drained('leaf')))
  await tree.handUp(503)
  assert.deepEqual(tree.states, ['drained', 'draining'], 'without an answer it is kept')
  await tree.handUp()
  assert.deepEqual(tree.states, DRAINED)
  assert.equal(tree.leaf.scheduler.state.nodeFacts.drains.size, 0)
  pull(tree.top, { kind: 'undrain', selector: 'leaf' })
  assert.deepEqual(tree.states, READY)
})

test('offline commands: a command that the root rejects is undone', async () => {
  const tree = new Cut()
  tree.alone(() => pull(tree.leaf, drained('leaf')))
  await tree.handUp(403)
  assert.deepEqual(tree.states, READY)
  pull(tree.top, drained('leaf'))
  tree.alone(() => pull(tree.leaf, { kind: 'undrain', selector: 'leaf' }))
  await tree.handUp(403)
  assert.deepEqual(tree.states, DRAINED)
})

test('offline commands: a CPU limit that is set or cleared locally reaches the root', async () => {
  const tree = new Cut()
  const cpus = (node: TreeNode): (number | undefined)[] =>
    node.scheduler.cpuOverrides.active().map((order) => order.cpus)
  pull(tree.top, slotted('leaf', 3))
  tree.alone(() => {
    pull(tree.leaf, slotted('leaf', null))
    assert.deepEqual(cpus(tree.leaf), [])
  })
  await tree.handUp()
  assert.deepEqual([cpus(tree.top), cpus(tree.leaf)], [[], []])
  tree.alone(() => pull(tree.leaf, slotted('leaf', 2)))
  await tree.handUp()
  assert.deepEqual([cpus(tree.top), cpus(tree.leaf)], [[2], [2]])
})

test('offline commands: a newer command at the root overrides an older local command', async () => {
  const tree = new Cut()
  tree.alone(() => {
    pull(tree.leaf, slotted('leaf', 2))
    tree.world.pass(5_000)
    pull(tree.top, slotted('leaf', 1))
  })
  await tree.handUp()
  const [order, ...more] = tree.leaf.scheduler.cpuOverrides.active()
  assert.deepEqual([order?.cpus, more], [1, []])
})
