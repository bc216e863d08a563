/** Tests job estimates: bounds, fallbacks, and journal replay. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { ESTIMATE_KEYS_MAX, Estimates } from '../../../src/scheduler/state/estimates.ts'
import {
  DEFAULT_JOB_DURATION_MS,
  type Estimate,
  type RunMeasurement,
} from '../../../src/scheduler/state/run-summary.ts'
import { snapshotRunStatistics } from '../../../src/scheduler/state/run-statistics.ts'
import { State } from '../../../src/scheduler/state/state.ts'
import { derivation, GIB, wholePackage } from '../samples.ts'
import { World } from '../world.ts'

const MIB = 2 ** 20

function ran(durationMs: number, more: Partial<RunMeasurement> = {}): RunMeasurement {
  return { kind: 'done', durationMs, memoryBytes: 0, diskBytes: 0, cpuShare: 1, ...more }
}

const numbers = fc.oneof(
  fc.double(),
  fc.constantFrom(Number.NaN, Infinity, -Infinity, -1, 0, 2 ** 60),
  fc.integer({ min: 0, max: 10_000_000 }),
)
const outcomes: fc.Arbitrary<RunMeasurement> = fc.record({
  kind: fc.constantFrom('done', 'memory', 'limit'),
  durationMs: numbers,
  memoryBytes: numbers,
  diskBytes: numbers,
  cpuShare: numbers,
  waitedMs: numbers,
  jobs: numbers,
  bytesPerJob: numbers,
})

function assertSane(estimate: Estimate): void {
  const { scaling, ...plain } = estimate
  for (const [name, value] of Object.entries({ ...plain, ...scaling }))
    assert(value !== undefined && Number.isFinite(value) && value >= 0, `${name} is ${value}`)
  assert(estimate.durationMs >= 1)
  assert(estimate.durationP90Ms >= estimate.durationMs)
  assert(Number.isInteger(estimate.memoryBytes) && estimate.memoryBytes <= 2 ** 46)
}

test('estimates: estimates stay finite and in range whatever nodes report', async () => {
  await fc.assert(
    fc.property(fc.array(fc.tuple(fc.constantFrom('a', 'b'), outcomes)), (runs) => {
      const estimates = new Estimates()
      for (const [name, outcome] of runs) {
        estimates.learn([derivation(name), wholePackage(`${name}-1.0`)], outcome)
        for (const each of ['a', 'b', 'c']) {
          assertSane(estimates.of(derivation(each)))
          assertSane(estimates.of(wholePackage(`${each}-1.1`)))
        }
      }
    }),
  )
})

test('estimates: longer runs never make an estimate shorter', async () => {
  await fc.assert(
    fc.property(
      fc.array(fc.integer({ min: 1, max: 100_000 }), { minLength: 1, maxLength: 40 }),
      fc.nat(),
      fc.integer({ min: 0, max: 100_000 }),
      (durations, at, more) => {
        const [shorter, longer] = [new Estimates(), new Estimates()]
        const changed = at % durations.length
        for (const [index, durationMs] of durations.entries()) {
          shorter.learn([derivation('a')], ran(durationMs))
          longer.learn([derivation('a')], ran(durationMs + (index === changed ? more : 0)))
        }
        const [low, high] = [shorter.of(derivation('a')), longer.of(derivation('a'))]
        assert(low.durationMs <= high.durationMs && low.durationP90Ms <= high.durationP90Ms)
      },
    ),
  )
})

test('estimates: lookup falls back from the exact derivation to its name, then to all jobs, then to the default', () => {
  const estimates = new Estimates()
  const exact = derivation('compile', { args: ['-O2'] })
  assert.deepEqual(estimates.of(exact).durationMs, DEFAULT_JOB_DURATION_MS)
  assert.equal(estimates.of(exact).sampleCount, 0)
  estimates.learn([derivation('other')], ran(700))
  assert.deepEqual(
    [estimates.of(exact).durationMs, estimates.of(exact).sampleCount],
    [700, 0],
    'all jobs',
  )
  estimates.learn([derivation('compile', { args: ['-O3'] })], ran(3_000))
  assert.deepEqual([estimates.of(exact).durationMs, estimates.of(exact).sampleCount], [3_000, 1])
  estimates.learn([exact], ran(5_000))
  assert.equal(estimates.of(exact).durationMs, 5_000)
  const changedSource = derivation('compile', { args: ['-O2'], sources: [] })
  assert.equal(estimates.of(changedSource).durationMs, 5_000)
})

test("estimates: an estimate depends on the derivation's definition but not on the contents of its inputs", () => {
  const estimates = new Estimates()
  estimates.learn([derivation('a', { sources: ['one'] })], ran(1_000))
  assert.equal(estimates.of(derivation('a', { sources: ['two'] })).durationMs, 1_000)
  estimates.learn([derivation('b', { args: ['x'] })], ran(2_000))
  estimates.learn([derivation('b', { args: ['y'] })], ran(4_000))
  assert.equal(estimates.of(derivation('b', { args: ['x'] })).durationMs, 2_000)
})

test('estimates: durations use the median and 90th percentile, and memory adds a margin', () => {
  const estimates = new Estimates()
  for (let at = 1; at <= 20; at += 1)
    estimates.learn([derivation('a')], ran(1_000 + at, { memoryBytes: at * MIB, cpuShare: 3 }))
  const estimate = estimates.of(derivation('a'))
  assert.equal(estimate.durationMs, 1_010)
  assert.equal(estimate.durationP90Ms, 1_018)
  assert.equal(estimate.memoryBytes, Math.ceil(18 * MIB * 1.2))
  assert.deepEqual([estimate.cpuShare, estimate.sampleCount], [3, 20])
})

test('estimates: an outlier has little effect, but a lasting change is adopted', () => {
  const estimates = new Estimates()
  for (let at = 0; at < 8; at += 1) estimates.learn([derivation('a')], ran(1_000))
  estimates.learn([derivation('a')], ran(1_000_000_000))
  assert.equal(estimates.of(derivation('a')).durationMs, 1_000)
  assert(estimates.of(derivation('a')).durationP90Ms <= 8_000)
  for (let at = 0; at < 64; at += 1) estimates.learn([derivation('a')], ran(60_000))
  assert.equal(estimates.of(derivation('a')).durationMs, 60_000)
})

test('estimates: running out of memory doubles the memory estimate until a run succeeds', () => {
  const estimates = new Estimates()
  const short = ran(10, { kind: 'memory', memoryBytes: GIB })
  estimates.learn([derivation('a')], short)
  assert.equal(estimates.of(derivation('a')).memoryBytes, 2 * GIB)
  assert.equal(
    estimates.of(derivation('a')).sampleCount,
    0,
    'it tells nothing of how long it takes',
  )
  estimates.learn([derivation('a')], ran(10, { memoryBytes: 1.5 * GIB }))
  assert.equal(estimates.of(derivation('a')).memoryBytes, Math.ceil(1.8 * GIB))
})

test('estimates: at the key limit, the least recently updated key is evicted', () => {
  // The jobs of open requests are not in the package history.
  const compile = (name: string) => derivation(`${name}-abcdefghjk`)
  const estimates = new Estimates()
  for (let at = 0; at <= ESTIMATE_KEYS_MAX / 2; at += 1)
    estimates.learn([compile(`d${at}`)], ran(50_000 + at))
  assert.equal([...estimates.snapshot()].filter(([key]) => key !== 'all').length, ESTIMATE_KEYS_MAX)
  assert.equal(estimates.of(compile('d0')).sampleCount, 0)
  assert.equal(estimates.of(compile('d1')).durationMs, 50_001)
  // Updating the oldest key saves it from eviction.
  estimates.learn([compile('d1')], ran(50_001))
  estimates.learn([compile('new')], ran(1))
  assert.equal(estimates.of(compile('d1')).sampleCount, 2)
  assert.equal(estimates.of(compile('d2')).sampleCount, 0)
  assert.equal(estimates.of(compile('d3')).sampleCount, 1)
})

/** Returns a world with a history of successes, failures and out-of-memory kills. */
function lived(): World {
  const world = new World()
  const node = world.node('n1', { cpus: 2, speed: 2 })
  for (let at = 0; at < 12; at += 1) {
    world.submit(
      `r${at}`,
      [derivation('a', { args: [`${at}`] }), derivation('b', { args: ['b', `${at}`] })],
      {
        user: `user-${at % 3}`,
      },
    )
    node.take()
    for (const id of node.attempts)
      node.build(id, undefined, {
        usage: { wallMs: 1_000 + 100 * at, cpuMs: 900, maxRssBytes: 5 * MIB },
        measured: { memoryBytes: 7 * MIB, memoryFrom: 'sampled', diskBytes: MIB },
      })
    world.pass(60_000)
  }
  return world
}

function learntOf(state: State, wallMs: number): unknown {
  return {
    estimates: [...state.estimates.snapshot()],
    usage: [...state.usage.snapshot(wallMs)].map(([user, usedMs]) => [user, Math.round(usedMs)]),
  }
}

test('estimates: durations are normalized to a machine of speed 1', () => {
  const world = new World()
  const node = world.node('n1', { speed: 2 })
  world.submit('r', [derivation('a')])
  node.take()
  node.build(undefined, undefined, { usage: { wallMs: 1_000, cpuMs: 1, maxRssBytes: 0 } })
  assert.equal(world.scheduler.state.estimates.of(derivation('a')).durationMs, 2_000)
})

test('estimates: replaying the journal or a snapshot restores the same estimates', () => {
  const world = lived()
  const { wallMs } = world.eventTime
  const replayed = new State()
  for (const fact of world.facts)
    replayed.evolve(decodeObject(JournalRecord, encodeObject(JournalRecord, fact), 'fact'))
  const expected = learntOf(world.scheduler.state, wallMs)
  assert.deepEqual(learntOf(replayed, wallMs), expected)

  const restored = new State()
  // Retained journal records precede the snapshot, and must not be counted twice.
  for (const fact of world.facts) restored.evolve(fact)
  const snapshot = [...snapshotRunStatistics(world.scheduler.state, wallMs)]
  for (const fact of snapshot)
    restored.evolve(decodeObject(JournalRecord, encodeObject(JournalRecord, fact), 'fact'))
  assert.deepEqual(learntOf(restored, wallMs), expected)
  assert.deepEqual(
    restored.estimates.of(derivation('never seen')),
    world.scheduler.state.estimates.of(derivation('never seen')),
  )
})

test('estimates: a large snapshot is split into small journal records', () => {
  const state = new State()
  for (let at = 0; at < 1_000; at += 1) {
    state.estimates.learn([derivation(`d${at}`)], ran(at))
    state.usage.charge([`u${at}`], 1_000, 5)
  }
  const facts = [...snapshotRunStatistics(state, 5)]
  assert(facts.length > 8)
  const restored = new State()
  for (const fact of facts)
    restored.evolve(decodeObject(JournalRecord, encodeObject(JournalRecord, fact), 'fact'))
  assert.deepEqual(learntOf(restored, 5), learntOf(state, 5))
})

test('estimates: an old journal without measurements still replays', () => {
  const world = lived()
  const state = new State()
  for (const fact of world.facts) {
    if (fact.type !== 'ended') state.evolve(fact)
    else {
      const { measured: _measured, speed: _speed, ...old } = fact
      state.evolve(decodeObject(JournalRecord, encodeObject(JournalRecord, old), 'fact'))
    }
  }
  const estimate = state.estimates.of(derivation('a', { args: ['3'] }))
  assert.equal(estimate.durationMs, 1_300)
  assert.equal(estimate.memoryBytes, Math.ceil(5 * MIB * 1.2))
})
