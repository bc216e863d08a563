/** Tests that a job is placed on the node where it would finish first, even if that node is busy. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { canStart } from '../../../src/scheduler/match/match.ts'
import type { Job } from '../../../src/scheduler/state/model.ts'
import type { NodeEntry } from '../../../src/scheduler/state/node-entry.ts'
import {
  FASTER_NODE_WAIT_MS_MAX,
  LOCALITY_WAIT_MS_MAX,
} from '../../../src/scheduler/plan/delay-scheduling.ts'
import type { PlacementState } from '../../../src/scheduler/plan/placement.ts'
import { acceptsLeases } from '../../../src/scheduler/nodes/kinds.ts'
import { derivation, environment, fileEntry, GIB, peerOf, requestId, sha } from '../samples.ts'
import { teach } from '../teach.ts'
import { liveOf, World, type WorldNode } from '../world.ts'
import { requirementOf } from '../../../src/scheduler/match/requirements.ts'
import * as fc from 'fast-check'

const MIB = 2 ** 20

function jobOf(world: World, request: string, name = request): Job {
  const { job } = world.step(request, name)
  assert(job !== undefined)
  return job
}

function stateOf(world: World, request: string, name = request): PlacementState | undefined {
  return world.scheduler.placement.stateOf(jobOf(world, request, name))
}

/** Returns the node that runs the step, or undefined if the step waits. */
function nodeOf(world: World, request: string, name = request): string | undefined {
  return liveOf(world.step(request, name))[0]?.node.name
}

const submit = (world: World, name: string, options: Parameters<typeof derivation>[1] = {}) =>
  world.submit(name, [derivation(name, options)])

test('placement: without estimates, the fastest free node wins, and ties go to the least loaded', () => {
  const world = new World()
  world.node('slow', { speed: 1, cpus: 8 })
  world.node('fast', { speed: 2, cpus: 2 })
  world.node('fast-too', { speed: 2, cpus: 4 })
  for (const name of ['a', 'b', 'c']) submit(world, name)
  assert.deepEqual(
    ['a', 'b', 'c'].map((name) => nodeOf(world, name)),
    ['fast', 'fast-too', 'fast-too'],
  )
})

test('placement: among equally fast nodes the smallest is chosen, so that large nodes stay free', () => {
  const world = new World()
  world.node('large', { cpus: 64, memoryBytes: 256 * GIB })
  world.node('small', { cpus: 2, memoryBytes: 4 * GIB })
  world.node('kvm', {
    cpus: 2,
    memoryBytes: 4 * GIB,
    environments: [environment({ features: ['kvm'] })],
  })
  const names = ['a', 'b', 'c', 'd', 'e']
  for (const name of names) {
    teach(world, [derivation(name)], 10_000)
    submit(world, name)
  }
  assert.deepEqual(
    names.map((name) => nodeOf(world, name)),
    ['small', 'small', 'kvm', 'kvm', 'large'],
  )
})

test('placement: a job with a CPU range starts where it gets the most CPUs', () => {
  const world = new World()
  world.node('large', { cpus: 16, memoryBytes: 64 * GIB })
  world.node('single', { cpus: 1, memoryBytes: 4 * GIB, speed: 1.2 })
  world.node('middle', { cpus: 4, memoryBytes: 8 * GIB })
  const wide = (name: string) => derivation(name, { cpus: 1, cpusMax: 4 })
  world.submit('new', [wide('new')])
  assert.equal(nodeOf(world, 'new'), 'middle')
  teach(world, [wide('known')], 60_000)
  world.submit('known', [wide('known')])
  assert.equal(nodeOf(world, 'known'), 'large')
  teach(world, [derivation('narrow')], 60_000)
  submit(world, 'narrow')
  assert.equal(nodeOf(world, 'narrow'), 'single')
})

test('placement: a job waits for a busy fast node if it would finish sooner there, leaving the slow node to other jobs', () => {
  const world = new World()
  const fast = world.node('fast', { speed: 4, cpus: 1 })
  world.node('slow', { speed: 1, cpus: 1 })
  for (const name of ['running', 'first', 'next']) teach(world, [derivation(name)], 40_000)
  submit(world, 'running')
  assert.equal(nodeOf(world, 'running'), 'fast')
  // `running` ends at 10 s. `first` would end at 20 s on the fast node, and at 40 s on the slow node.
  submit(world, 'first')
  assert.equal(nodeOf(world, 'first'), undefined)
  const state = stateOf(world, 'first')
  assert(state?.kind === 'held-for')
  assert.deepEqual([state.node.record.name, state.atMs - world.nowMs], ['fast', 10_000])
  // The fast node is booked until 20 s. `next` would end there at 30 s, and `third` at 40 s, which gains nothing.
  submit(world, 'next')
  assert.equal(stateOf(world, 'next')?.kind, 'held-for')
  teach(world, [derivation('third')], 39_000)
  submit(world, 'third')
  assert.equal(nodeOf(world, 'third'), 'slow')
  world.pass(9_000)
  fast.take()
  fast.build()
  assert.equal(nodeOf(world, 'first'), 'fast')
})

test('placement: a job never waits for a fast node longer than it would run on the slow node', () => {
  const world = new World()
  const fast = world.node('fast', { speed: 4, cpus: 1 })
  world.node('slow', { speed: 1, cpus: 1 })
  for (const name of ['running', 'held']) teach(world, [derivation(name)], 40_000)
  submit(world, 'running')
  submit(world, 'held')
  assert.equal(nodeOf(world, 'held'), undefined)
  let heldMs = 0
  while (nodeOf(world, 'held') === undefined) {
    world.pass(1_000)
    heldMs += 1_000
    assert(heldMs <= 41_000, 'it is held for too long')
  }
  // The fast node's job overran its estimate, so the wait ended as soon as it stopped paying off.
  assert(heldMs < 40_000)
  assert.equal(nodeOf(world, 'held'), 'slow')
  assert.equal(fast.names.length, 1)
  assert(FASTER_NODE_WAIT_MS_MAX >= 60_000)
})

test('placement: the wait for a fast node accounts for jobs granted in the same pass', () => {
  const world = new World()
  world.node('fast', { speed: 4, cpus: 2 })
  world.node('slow', { speed: 1, cpus: 3 })
  const wide = derivation('wide', { cpus: 2 })
  teach(world, [derivation('running')], 400_000)
  teach(world, [wide], 100_000)
  teach(world, [derivation('first')], 60_000)
  teach(world, [derivation('next')], 50_000)
  submit(world, 'running')
  assert.equal(nodeOf(world, 'running'), 'fast')
  world.isAnswering = false
  world.submit('r', [wide, derivation('first'), derivation('next')])
  const target = { request: requestId('r'), derivation: undefined }
  world.apply({ type: 'lever', lever: { kind: 'hold', target, reason: '' }, by: 'ann' })
  world.answer()
  // All three are matched in one event.
  world.apply({ type: 'lever', lever: { kind: 'release', target }, by: 'ann' })
  // The fast node has two free CPUs after 100 s, and one after 15 s, when `first` ends.
  assert.deepEqual([nodeOf(world, 'r', 'wide'), nodeOf(world, 'r', 'first')], ['slow', 'fast'])
  const state = stateOf(world, 'r', 'next')
  assert(state?.kind === 'held-for')
  assert.deepEqual([state.node.record.name, state.atMs - world.nowMs], ['fast', 15_000])
})

test('placement: a job without measured durations does not wait for a faster node', () => {
  const world = new World()
  world.node('fast', { speed: 4, cpus: 1 })
  world.node('slow', { speed: 1, cpus: 1 })
  submit(world, 'running')
  submit(world, 'next')
  assert.deepEqual([nodeOf(world, 'running'), nodeOf(world, 'next')], ['fast', 'slow'])
})

test('placement: a job starts elsewhere immediately if the node it waits for goes offline', () => {
  const world = new World()
  const fast = world.node('fast', { speed: 4, cpus: 1 })
  world.node('slow', { speed: 1, cpus: 1 })
  for (const name of ['running', 'held']) teach(world, [derivation(name)], 40_000)
  submit(world, 'running')
  submit(world, 'held')
  assert.equal(nodeOf(world, 'held'), undefined)
  fast.down()
  assert.equal(nodeOf(world, 'held'), 'slow')
})

/** Returns a derivation with one input of the given size. */
function withInput(name: string, bytes: number) {
  const made = derivation(name)
  const input = {
    ...fileEntry(`input of ${name}`),
    kind: 'file' as const,
    size: bytes,
    executable: false,
    digest: sha(`input of ${name}`),
  }
  return { ...made, inputs: { big: { kind: 'entry' as const, entry: input } } }
}

test('placement: a job prefers the node that has its input only if the input is large', () => {
  const world = new World()
  for (const name of ['n1', 'n2', 'n3']) world.node(name)
  for (const [name, bytes, expected] of [
    ['big', 500 * MIB, 'n3'],
    ['small', MIB, 'n1'],
  ] as const) {
    world.providers.set(sha(`input of ${name}`), [peerOf('n3')])
    world.submit(name, [withInput(name, bytes)])
    assert.equal(nodeOf(world, name), expected)
  }
})

test('placement: a job waits briefly for a busy node that has its inputs, then runs anywhere', () => {
  const world = new World()
  const holder = world.node('holder', { cpus: 1 })
  submit(world, 'running')
  world.node('other', { cpus: 1 })
  world.providers.set(sha('input of big'), [peerOf('holder')])
  teach(world, [withInput('big', 1)], 60_000)
  world.submit('big', [withInput('big', 2_000 * MIB)])
  assert.equal(stateOf(world, 'big')?.kind, 'near-inputs')
  world.pass(LOCALITY_WAIT_MS_MAX - 100)
  assert.equal(nodeOf(world, 'big'), undefined)
  world.pass(200)
  assert.equal(nodeOf(world, 'big'), 'other')
  world.submit('again', [withInput('big', 2_000 * MIB)])
  holder.take()
  assert.equal(holder.names.length, 1)
})

test('placement: the node with the inputs gets the job if it becomes free in time', () => {
  const world = new World()
  const holder = world.node('holder', { cpus: 1 })
  submit(world, 'running')
  world.node('other', { cpus: 1 })
  world.providers.set(sha('input of big'), [peerOf('holder')])
  teach(world, [withInput('big', 1)], 60_000)
  world.submit('big', [withInput('big', 2_000 * MIB)])
  world.pass(500)
  holder.take()
  holder.build()
  assert.equal(nodeOf(world, 'big'), 'holder')
})

test("placement: a job reserves its learned memory, capped at the node's total", () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8, memoryBytes: 4 * GIB })
  for (const name of ['a', 'b', 'huge'])
    teach(world, [derivation(name)], 1_000, { memoryBytes: name === 'huge' ? 64 * GIB : 2 * GIB })
  submit(world, 'a')
  submit(world, 'b')
  assert.deepEqual([nodeOf(world, 'a'), nodeOf(world, 'b')], ['n1', undefined])
  assert((liveOf(world.step('a', 'a'))[0]?.memoryBytes ?? 0) >= 2 * GIB)
  node.take()
  node.build()
  assert.equal(nodeOf(world, 'b'), 'n1')
  node.take()
  node.build()
  submit(world, 'huge')
  assert.equal(liveOf(world.step('huge', 'huge'))[0]?.memoryBytes, 4 * GIB)
})

// ---- the indexed choice against a scan of all nodes

/** Returns the node that a linear scan would choose under the same rules. */
function scanned(world: World, job: Job, durationMs: number | undefined): NodeEntry | undefined {
  const requirement = requirementOf(job.waiters)
  const { placementIndex, queues } = world.scheduler
  // Register the job's size, as enqueueing would.
  queues.packingPolicy.see(requirement.cpusMin, 0)
  const found = [...world.scheduler.nodes.values()].flatMap((node) => {
    const indexedNode = placementIndex.seatOf(node)
    if (indexedNode === undefined || !acceptsLeases(node) || !canStart(requirement, node)) return []
    const { kind, place } = indexedNode
    const free = (node.capacity.cpus - node.allocated.cpus) / node.capacity.cpus
    const order = queues.packingPolicy.orderOn(kind.capacityIndex.largestCpus)
    const share = order === 'tightest' ? Math.max(0, 1 - free) : free
    return [{ node, forMs: (durationMs ?? 10_000) / kind.speed, kind, place, share }]
  })
  const soonestMs = Math.min(...found.map(({ forMs }) => forMs))
  return found
    .filter(({ forMs }) => forMs <= soonestMs * 1.1)
    .toSorted((a, b) => {
      const byStrength = a.kind.strength - b.kind.strength
      const byShare = b.share - a.share
      return (
        (durationMs === undefined ? byShare || byStrength : byStrength || byShare) ||
        a.kind.id - b.kind.id ||
        a.place - b.place
      )
    })[0]?.node
}

const machine = fc.record({
  cpus: fc.constantFrom(1, 2, 4, 16),
  memoryGib: fc.constantFrom(2, 4, 16, 17),
  speed: fc.constantFrom(0.5, 1, 1.02, 2, 4),
  feature: fc.boolean(),
  system: fc.constantFrom('x86_64-linux', 'aarch64-linux'),
})
const work = fc.record({
  cpus: fc.constantFrom(1, 1, 2, 4),
  memoryGib: fc.constantFrom(0, 1, 4),
  feature: fc.boolean(),
  system: fc.constantFrom('x86_64-linux', 'aarch64-linux'),
  durationMs: fc.constantFrom(undefined, 1_000, 60_000),
  /** Node event that precedes the job's submission. */
  before: fc.constantFrom('nothing', 'nothing', 'down', 'up', 'drain', 'end', 'faster'),
  which: fc.nat(20),
})

function disturb(world: World, node: WorldNode, what: string): void {
  switch (what) {
    case 'down':
      if (node.isConnected) node.down()
      break
    case 'up':
      if (!node.isConnected) node.up()
      break
    case 'drain':
      node.state = node.state === 'ready' ? 'draining' : 'ready'
      node.tell()
      break
    case 'faster':
      node.speed = (node.speed ?? 1) * 1.5
      node.tell()
      break
    case 'end': {
      if (!node.isConnected) break
      node.take()
      const [attempt] = node.attempts
      if (attempt !== undefined) node.build(attempt)
      break
    }
  }
  assertNothingLeft(world)
}

/** Asserts that no class's first job could start on any node, except nodes that are reserved or avoided. */
function assertNothingLeft(world: World): void {
  const { queues, nodes, reservations } = world.scheduler
  for (const jobClass of queues.all) {
    const first = queues.first(jobClass)
    if (first === undefined) continue
    for (const node of nodes.values())
      assert(
        !acceptsLeases(node) ||
          reservations.has(node) ||
          jobClass.cut.has(node.peerId) ||
          jobClass.avoid.has(node.peerId) ||
          !canStart(jobClass.requirement, node),
        `${node.record.name} could start ${[...first.job.waiters][0]?.derivation.name ?? ''}`,
      )
  }
}

test('placement: the node index agrees with a linear scan, and leaves no runnable job waiting', async () => {
  let started = 0
  let held = 0
  await fc.assert(
    fc.property(
      fc.array(machine, { minLength: 2, maxLength: 16, size: 'max' }),
      fc.array(work, { minLength: 10, maxLength: 40, size: 'max' }),
      (machines, jobs) => {
        const world = new World()
        for (const [at, { cpus, memoryGib, speed, feature, system }] of machines.entries())
          world.node(`n${at}`, {
            cpus,
            speed,
            memoryBytes: memoryGib * GIB,
            environments: [environment({ system, features: feature ? ['kvm'] : [] })],
          })
        for (const [at, { before, which, durationMs, ...needs }] of jobs.entries()) {
          const node = world.nodes[which % world.nodes.length]
          if (node !== undefined) disturb(world, node, before)
          const name = `job${at}`
          const made = derivation(name, {
            cpus: needs.cpus,
            memoryBytes: needs.memoryGib * GIB,
            features: needs.feature ? ['kvm'] : [],
            system: needs.system,
          })
          if (durationMs !== undefined) teach(world, [made], durationMs)
          world.isAnswering = false
          world.submit(name, [made])
          const job = jobOf(world, name)
          const learnt = world.scheduler.state.estimates.of(made)
          const expected = scanned(world, job, learnt.sampleCount === 0 ? undefined : durationMs)
          world.isAnswering = true
          world.answer()
          const actual = liveOf(world.step(name, name))[0]?.node.peerId
          if (actual === undefined && expected !== undefined) {
            held += 1
            assert.equal(stateOf(world, name)?.kind, 'held-for')
          } else {
            started += Number(actual !== undefined)
            assert.equal(actual, expected?.peerId, `${name} of ${JSON.stringify(jobs[at])}`)
          }
          assertNothingLeft(world)
        }
      },
    ),
    { numRuns: 60 },
  )
  // Guard against a vacuous pass.
  assert(started > 300 && held > 10, `${started} were started, ${held} held`)
})
