/** The sets of blobs that the coordinator pins on nodes: their contents, and their synchronization. */
import assert from 'node:assert/strict'
import { mkdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { RetainerSets } from '../../../../src/node/coordinator/blobs/retainer-sets.ts'
import { heldBlobs } from '../../../../src/node/coordinator/blobs/retained-blobs.ts'
import { keepBlobs } from '../../../../src/node/blobs/keep-and-check.ts'
import { REWINDS_MAX } from '../../../../src/scheduler/state/model.ts'
import { BlobRetainers } from '../../../../src/store/retention/retainers.ts'
import type { RetainedEntry } from '../../../../src/store/retention/retained-entry.ts'
import { holdSavedSources } from '../../../../src/store/retention/saved-sources.ts'
import type { Digest } from '../../../../src/wire/core/digest.ts'
import { NodeRpcCall, RETENTION_CHANGES_MAX } from '../../../../src/wire/work/work-messages.ts'
import { decodeObject, encodeObject } from '../../../../src/wire/codec/cbor.ts'
import { derivation, fileEntry, peerOf, requestId } from '../../../scheduler/samples.ts'
import { World } from '../../../scheduler/world.ts'
import { log, never, StepClock, temporaryDirectory } from '../../../store/support.ts'

const OWNER = peerOf('owner')
const HOUR_MS = 3600_000

/** A coordinator's retainer sets, and the nodes that hold them. */
class Mesh {
  readonly clock = new StepClock()
  readonly world = new World()
  readonly providers = new Map<Digest, string[]>()
  readonly nodes = new Map<string, BlobRetainers>()
  calls = 0
  computations = 0
  saveSources: (entries: RetainedEntry[]) => void = () => undefined
  isReachable = true
  readonly sets: RetainerSets

  constructor() {
    this.sets = new RetainerSets({
      clock: this.clock,
      log,
      isRoot: true,
      held: () => ((this.computations += 1), heldBlobs(this.world.scheduler, [])),
      providersOf: (digest) => this.providers.get(digest) ?? [],
      call: async (peerId, keep) => {
        const retainers = this.nodes.get(peerId)
        if (retainers !== undefined) this.calls += 1
        if (!this.isReachable || retainers === undefined) throw new Error('not connected')
        const arrived = decodeObject(NodeRpcCall, encodeObject(NodeRpcCall, keep), 'call')
        assert(arrived.method === 'keep')
        return keepBlobs(retainers, OWNER, arrived, this)
      },
    })
  }

  /** Starts or restarts a node, with no retainers. */
  start(name: string): BlobRetainers {
    const retainers = new BlobRetainers({ clock: this.clock, onAdded: () => undefined })
    this.nodes.set(peerOf(name), retainers)
    return retainers
  }

  provide(digest: Digest, ...names: readonly string[]): void {
    this.providers.set(digest, names.map(peerOf))
  }

  kept(name: string): Digest[] {
    const retainers = this.nodes.get(peerOf(name))
    assert(retainers !== undefined)
    return [...retainers.entries()].map(({ digest }) => digest).toSorted()
  }
}

const digestOf = (text: string): Digest => {
  const entry = fileEntry(text)
  assert(entry.kind !== 'symlink')
  return entry.digest
}

test('retainer-sets: outputs give way only while their request cannot go on, and their rebuilds are not counted', async () => {
  const mesh = new Mesh()
  const { world } = mesh
  mesh.start('n1')
  world.node('n1', { cpus: 1 })
  world.submit('r', [
    derivation('a', { sources: ['s'] }),
    derivation('b', { after: ['a'], system: 'other' }),
  ])
  mesh.provide(digestOf('s'), 'n1')
  for (let round = 0; round <= REWINDS_MAX + 1; round++) {
    world.buildAll()
    const entry = world.step('r', 'a').outputs?.['out']
    assert(entry !== undefined && entry.kind !== 'symlink')
    mesh.provide(entry.digest, 'n1')
    await mesh.sets.sync(peerOf('n1'), never)
    assert.deepEqual(mesh.kept('n1'), [digestOf('s')])
    world.apply({ type: 'lost', request: world.step('r', 'a').request.wire.id, derivation: 'a' })
    assert.deepEqual([world.step('r', 'a').phase, world.step('r', 'a').rewinds], ['open', 0])
  }
})

test('retainer-sets: a request that waits for a busy worker keeps its outputs', async () => {
  const mesh = new Mesh()
  const { world } = mesh
  mesh.start('n1')
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a'), derivation('b'), derivation('c')])
  node.take()
  const [first = assert.fail()] = node.names
  node.build()
  const entry = world.step('r', first).outputs?.['out']
  assert(entry !== undefined && entry.kind !== 'symlink')
  mesh.provide(entry.digest, 'n1')
  await mesh.sets.sync(peerOf('n1'), never)
  assert.deepEqual(mesh.kept('n1'), [entry.digest])
})

test('retainer-sets: 70,000 blobs are all held, and are not looked up again while nothing changes', async () => {
  const clock = new StepClock()
  const retainers = new BlobRetainers({ clock, onAdded: () => undefined })
  const entries = Array.from({ length: 70_000 }, (_, at) => fileEntry(String(at)))
  let lookupCount = 0
  const sets = new RetainerSets({
    clock,
    log,
    held: () => [['requests', entries]],
    version: () => 'the same',
    providersOf() {
      lookupCount++
      return [peerOf('n1')]
    },
    call: async (_, keep) => keepBlobs(retainers, OWNER, keep),
  })
  await sets.refresh(never)
  await sets.sync(peerOf('n1'), never)
  assert.deepEqual([[...retainers.entries()].length, lookupCount], [70_000, 70_000])
})

test('retainer-sets: a chain needs its later sources and its latest output, and its result is optional once it has ended', async () => {
  const mesh = new Mesh()
  const retainers = mesh.start('n1')
  const node = mesh.world.node('n1', { cpus: 1 })
  mesh.provide(digestOf('s'), 'n1')
  const chain = [
    derivation('a'),
    derivation('b', { after: ['a'] }),
    derivation('c', { after: ['b'] }),
  ]
  mesh.world.submit('r', [...chain, derivation('d', { after: ['c'], sources: ['s'] })], {
    wanted: ['d'],
  })
  const provided = (name: string): Digest => {
    const entry = mesh.world.step('r', name).outputs?.['out']
    assert(entry !== undefined && entry.kind !== 'symlink')
    mesh.provide(entry.digest, 'n1')
    return entry.digest
  }
  node.take()
  while (!node.names.includes('c')) node.build()
  const [, b] = ['a', 'b'].map(provided)
  await mesh.sets.sync(peerOf('n1'), never)
  assert.deepEqual(new Set(mesh.kept('n1')), new Set([b, digestOf('s')]))
  mesh.world.buildAll()
  const digest = provided('d')
  await mesh.sets.sync(peerOf('n1'), never)
  assert.deepEqual(
    [mesh.kept('n1'), [...retainers.optionalEntries()].map((one) => one.digest)],
    [[], [digest]],
  )
})

test('retainer-sets: a restarted node that asks gets its unchanged set at once', async () => {
  const mesh = new Mesh()
  mesh.start('dev')
  mesh.provide(digestOf('s'), 'dev')
  mesh.world.submit('r', [derivation('a', { sources: ['s'] })])
  await mesh.sets.refresh(never)
  mesh.start('dev')
  await Promise.all([mesh.sets.refresh(never), mesh.sets.sync(peerOf('dev'), never)])
  assert.deepEqual(mesh.kept('dev'), [digestOf('s')])
})

test("retainer-sets: a waiting job's inputs stay retained until it is done", async () => {
  const mesh = new Mesh()
  const digest = digestOf('s')
  mesh.start('dev')
  mesh.provide(digest, 'dev')
  const node = mesh.world.node('n1')
  node.down()
  mesh.world.submit('r', [derivation('a', { sources: ['s'] })])
  await mesh.sets.refresh(never)
  assert.deepEqual(mesh.kept('dev'), [digest])
  node.up()
  mesh.world.buildAll()
  await mesh.sets.refresh(never)
  assert.deepEqual(mesh.kept('dev'), [])
})

test('retainer-sets: an unchanged set of retained blobs is only renewed, and expires two hours after the last renewal', async () => {
  const mesh = new Mesh()
  mesh.start('dev')
  mesh.provide(digestOf('s'), 'dev')
  mesh.world.submit('r', [derivation('a', { sources: ['s'] })])
  for (let at = 0; at < 180; at += 1) {
    await mesh.sets.refresh(never)
    mesh.clock.step(60_000)
  }
  assert.deepEqual(mesh.kept('dev'), [digestOf('s')])
  assert(mesh.calls <= 2 + (3 * HOUR_MS) / 600_000, `${mesh.calls} calls in three hours`)
  mesh.isReachable = false
  mesh.clock.step(2 * HOUR_MS)
  assert.deepEqual(mesh.kept('dev'), [], 'an owner that is gone keeps nothing')
})

test('retainer-sets: a restarted node is sent its whole set of blobs to retain', async () => {
  const mesh = new Mesh()
  mesh.start('dev')
  mesh.provide(digestOf('s'), 'dev')
  mesh.provide(digestOf('t'), 'dev')
  mesh.world.submit('r', [derivation('a', { sources: ['s'] })])
  await mesh.sets.refresh(never)
  mesh.start('dev')
  mesh.world.submit('r2', [derivation('b', { sources: ['t'] })])
  await mesh.sets.refresh(never)
  assert.deepEqual(mesh.kept('dev'), [digestOf('s'), digestOf('t')].toSorted())
})

test('retainer-sets: an unreachable node is sent its set of blobs to retain once it is reachable', async () => {
  const mesh = new Mesh()
  mesh.start('dev')
  mesh.provide(digestOf('s'), 'dev')
  mesh.world.submit('r', [derivation('a', { sources: ['s'] })])
  mesh.isReachable = false
  await mesh.sets.refresh(never)
  assert.deepEqual(mesh.kept('dev'), [])
  mesh.isReachable = true
  await mesh.sets.refresh(never)
  assert.deepEqual(mesh.kept('dev'), [digestOf('s')])
})

test('retainer-sets: a large set of blobs to retain is sent in bounded messages, and each blob to at most two nodes', async () => {
  const mesh = new Mesh()
  for (const name of ['n1', 'n2', 'n3']) mesh.start(name)
  const texts = Array.from({ length: RETENTION_CHANGES_MAX + 100 }, (_, at) => `s${at}`)
  for (const text of texts) mesh.provide(digestOf(text), 'n1', 'n2', 'n3')
  mesh.world.submit(
    'r',
    Array.from({ length: 84 }, (_, at) =>
      derivation(`d${at}`, { sources: texts.slice(at * 50, at * 50 + 50) }),
    ),
  )
  await mesh.sets.refresh(never)
  assert.deepEqual(
    ['n1', 'n2', 'n3'].map((name) => mesh.kept(name).length),
    [texts.length, texts.length, 0],
  )
  assert.equal(mesh.calls, 6, 'each: a beginning and two parts')
})

test('retainer-sets: nodes end up retaining the right blobs after any lost messages, restarts and changes', async () => {
  const step = fc.record({
    what: fc.constantFrom('submit', 'cancel', 'restart', 'cut', 'heal', 'time', 'move'),
    at: fc.nat(5),
  })
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 30 }), async (steps) => {
      const mesh = new Mesh()
      const submitted = new Set<number>()
      const cancelled = new Set<number>()
      mesh.start('n0')
      mesh.start('n1')
      const homes = new Map<number, string>()
      for (const { what, at } of steps) {
        const name = `n${at % 2}`
        if (what === 'submit' && !submitted.has(at)) {
          submitted.add(at)
          homes.set(at, name)
          mesh.provide(digestOf(`s${at}`), name)
          mesh.world.submit(`r${at}`, [derivation(`d${at}`, { sources: [`s${at}`] })])
        }
        if (what === 'cancel' && submitted.has(at)) {
          cancelled.add(at)
          mesh.world.cancel(`r${at}`)
        }
        if (what === 'move' && submitted.has(at)) {
          homes.set(at, 'n0')
          mesh.provide(digestOf(`s${at}`), 'n0')
        }
        if (what === 'restart') mesh.start(name)
        if (what === 'cut') mesh.isReachable = false
        if (what === 'heal') mesh.isReachable = true
        if (what === 'time') mesh.clock.step(HOUR_MS)
        await mesh.sets.refresh(never)
      }
      mesh.isReachable = true
      mesh.clock.step(HOUR_MS)
      // The first refresh detects stale sets, and the second repairs them.
      await mesh.sets.refresh(never)
      await mesh.sets.refresh(never)
      for (const name of ['n0', 'n1']) {
        const expected = [...submitted]
          .filter((at) => !cancelled.has(at) && homes.get(at) === name)
          .map((at) => digestOf(`s${at}`))
        assert.deepEqual(mesh.kept(name), expected.toSorted())
      }
    }),
    { numRuns: 60 },
  )
})

test('retainer-sets: the sources of one more request are held without a look at the others', async () => {
  const mesh = new Mesh()
  mesh.start('n1')
  const names = ['a', 'b', 'c', 'd']
  for (const name of names) {
    mesh.world.submit(name, [derivation(name, { sources: [name] })])
    mesh.provide(digestOf(name), 'n1')
    assert(await mesh.sets.add(peerOf('n1'), requestId(name), [fileEntry(name)], never))
  }
  assert.deepEqual([mesh.kept('n1'), mesh.computations], [names.map(digestOf).toSorted(), 1])
  mesh.start('n1')
  assert(await mesh.sets.add(peerOf('n1'), requestId('d'), [fileEntry('d')], never))
  assert.equal(mesh.kept('n1').length, 4, 'a restarted node gets all again')
})

test('retainer-sets: a node that cannot write its list of sources still holds and releases them', async () => {
  const mesh = new Mesh()
  const retainers = mesh.start('n1')
  using temporary = temporaryDirectory()
  const directory = join(temporary.path, 'store')
  const file = join(directory, 'sources.json')
  mkdirSync(directory)
  mesh.saveSources = holdSavedSources({ clock: mesh.clock, log, retainers }, file)
  const held = () => new Set(mesh.kept('n1'))
  mesh.world.submit('r', [derivation('a', { sources: ['s'] })])
  mesh.provide(digestOf('s'), 'n1')
  assert(await mesh.sets.sync(peerOf('n1'), never))
  rmSync(directory, { recursive: true })
  mesh.provide(digestOf('s'))
  mesh.world.submit('q', [derivation('b', { sources: ['t'] })])
  mesh.provide(digestOf('t'), 'n1')
  mesh.calls = 0
  assert.equal(await mesh.sets.sync(peerOf('n1'), never), false)
  assert.deepEqual([held(), mesh.calls], [new Set([digestOf('t')]), 1])
  mkdirSync(directory)
  await mesh.sets.refresh(never)
  assert.match(readFileSync(file, 'utf8'), new RegExp(digestOf('t')))
})

/** A node, and coordinators whose calls reach it through the parent `via`. */
function openNode() {
  const clock = new StepClock()
  const retainers = new BlobRetainers({ clock, onAdded: () => undefined })
  const tell = (sender: { via: string; isRoot: boolean }, ...names: string[]) =>
    new RetainerSets({
      clock,
      log,
      isRoot: sender.isRoot,
      held: () => [['requests', names.map((name) => fileEntry(name))]],
      providersOf: () => [peerOf('n1')],
      call: async (_, keep) => keepBlobs(retainers, peerOf(sender.via), keep),
    }).sync(peerOf('n1'), never)
  return { tell, kept: () => [...retainers.entries()].map(({ digest }) => digest) }
}

test("retainer-sets: the root's set replaces the one that came through another parent", async () => {
  const { tell, kept } = openNode()
  await tell({ via: 'first', isRoot: true }, 'a')
  await tell({ via: 'second', isRoot: true }, 'b')
  assert.deepEqual(kept(), [digestOf('b')])
})

test("retainer-sets: a relay that answers in the place of an absent root does not release the root's set", async () => {
  const { tell, kept } = openNode()
  await tell({ via: 'relay', isRoot: true }, 'a')
  await tell({ via: 'relay', isRoot: false })
  assert.deepEqual(kept(), [digestOf('a')])
})
