/** A cached result is a hit only while a worker has the files that it was built with. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { HostFilesWire } from '../../../src/wire/jobs/host-files.ts'
import { SchedulerContext } from '../../../src/scheduler/state/scheduler-context.ts'
import type { NodeEntry } from '../../../src/scheduler/state/node-entry.ts'
import { CacheFreshnessChecker } from '../../../src/scheduler/work/freshness.ts'
import type { ActionResult } from '../../../src/wire/jobs/result.ts'
import { derivation, environment, sha } from '../samples.ts'
import { World } from '../world.ts'

const [OLD, NEW] = [sha('old'), sha('new')]
type Worker = { hostFiles?: HostFilesWire; connected?: boolean }

/** Returns the freshness of a result that `w1` built between 1,000 and 1,500 ms. */
function verdict(
  hostFiles: string | undefined,
  workers: Record<string, Worker>,
  isRestart = false,
) {
  const context = new SchedulerContext({ selfId: 'root' })
  if (isRestart) context.recoveringUntilMs = 1
  for (const [peerId, worker] of Object.entries(workers)) {
    const node: Partial<NodeEntry> = { connected: true, environments: [environment({})], ...worker }
    context.nodes.set(peerId, Object.assign(Object.create(null), node))
  }
  const result: ActionResult = Object.assign(Object.create(null), {
    userland: { base: OLD, tools: {} },
    hostFiles,
    builder: { peerId: 'w1' },
    endedAtWallMs: 1500,
    usage: { wallMs: 500 },
  })
  return new CacheFreshnessChecker(context).judge(result)
}

const has = (digest: typeof OLD, sinceWallMs = 0): Worker => ({
  hostFiles: { digests: [digest], sinceWallMs },
})
const SCANNING: Worker = { hostFiles: { digests: [], isScanning: true } }

test('freshness: a cached result built with host tools is a hit only if some worker has the same tools', () => {
  assert.equal(verdict(OLD, { w1: has(OLD) }), 'fresh')
  assert.equal(verdict(OLD, { w1: has(NEW, 2000) }), 'stale')
  assert.equal(verdict(OLD, { w1: has(NEW, 2000), clone: has(OLD) }), 'fresh')
  assert.equal(verdict(OLD, { w1: { ...has(OLD), connected: false }, w2: has(NEW) }), 'stale')
  assert.equal(verdict(OLD, { w1: has(NEW, 2000), released: {} }), 'stale')
  assert.equal(verdict(OLD, { w1: SCANNING }), 'scanning')
})

test("freshness: if no worker is connected, cached results are checked against the workers' last known host tools", () => {
  assert.equal(verdict(OLD, {}), 'fresh')
  assert.equal(verdict(OLD, { w1: { ...has(OLD), connected: false } }), 'fresh')
  assert.equal(verdict(OLD, { w1: { ...has(NEW), connected: false } }), 'stale')
  assert.equal(verdict(OLD, { w1: { connected: false } }, true), 'returning')
})

test("freshness: a cached result that does not record its host tools is a hit until its worker's tools change", () => {
  assert.equal(verdict(undefined, { w1: has(OLD, 999) }), 'fresh')
  assert.equal(verdict(undefined, { w1: has(NEW, 1200) }), 'stale')
  assert.equal(verdict(undefined, { w1: has(NEW, 1200), released: {} }), 'stale')
  assert.equal(verdict(undefined, { w1: {} }), 'fresh')
  assert.equal(verdict(undefined, { w2: has(OLD) }), 'stale')
})

test('freshness: a cache lookup waits, up to a timeout, for a worker to finish scanning its host tools', () => {
  for (const isAnswered of [true, false]) {
    const world = new World()
    const node = world.node('n1')
    world.submit('first', [derivation('a')])
    world.buildAll()
    node.hostFiles = { digests: [], isScanning: true }
    node.sync()
    world.submit('second', [derivation('a')])
    world.pass(29_000)
    assert.equal(world.step('second', 'a').job?.phase, 'lookup')
    if (isAnswered) node.hostFiles = { digests: [OLD], sinceWallMs: 0 }
    world.pass(2_000)
    assert.equal(world.step('second', 'a').job?.phase === 'leased', !isAnswered)
    assert.equal(world.step('second', 'a').phase === 'done', isAnswered)
  }
})
