/** Tests the parts of `mesh why` that need no scheduler: node groups, expected start times, and subtree responses. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import type { RequirementVerdict, NodeMatchVerdicts } from '../../../src/wire/api/api.ts'
import { expectedStart, type EtaNode } from '../../../src/scheduler/explain/eta.ts'
import { groupNodesByMismatch, mergeGroups } from '../../../src/scheduler/explain/groups.ts'
import { formatRoughDuration, progressText } from '../../../src/scheduler/explain/duration-text.ts'
import { GIB } from '../samples.ts'

const NEED = { cpus: 1, memoryBytes: 0, diskBytes: 0 }

function etaNode(ends: readonly (number | undefined)[], cpus = ends.length, speed = 1): EtaNode {
  const room = { memoryBytes: 16 * GIB, diskBytes: 100 * GIB }
  return {
    speed,
    capacity: { cpus, ...room },
    free: { cpus: cpus - ends.length, ...room },
    running: ends.map((endsInMs) => ({ cpus: 1, memoryBytes: 0, diskBytes: 0, endsInMs })),
  }
}
const jobs = (count: number, durationMs: number | undefined, share = 1) =>
  Array.from({ length: count }, () => ({ durationMs, share }))

test('eta: the first queued job starts when the first running attempt ends', () => {
  const nodes = [etaNode([5_000, 3_000]), etaNode([4_000])]
  assert.equal(expectedStart({ need: NEED, nodes, ahead: [] }), 3_000)
})

test('eta: jobs ahead in the queue occupy freed CPUs for their duration, scaled by node speed', () => {
  const nodes = [etaNode([3_000], 1, 2), etaNode([4_000], 1, 1)]
  assert.equal(expectedStart({ need: NEED, nodes, ahead: jobs(1, 10_000) }), 4_000)
  assert.equal(expectedStart({ need: NEED, nodes, ahead: jobs(2, 10_000) }), 8_000)
  assert.equal(expectedStart({ need: NEED, nodes, ahead: jobs(2, 10_000, 0.5) }), 5_500)
})

test('eta: a large job waits until enough CPUs and memory are free at the same time', () => {
  const nodes = [etaNode([1_000, 2_000, 9_000])]
  assert.equal(expectedStart({ need: { ...NEED, cpus: 3 }, nodes, ahead: [] }), 9_000)
  const memory = { ...NEED, memoryBytes: 16 * GIB }
  const [node] = nodes
  assert.ok(node !== undefined)
  const full = {
    ...node,
    free: { ...node.free, cpus: 3, memoryBytes: GIB },
    running: [{ cpus: 0, memoryBytes: 15 * GIB, diskBytes: 0, endsInMs: 7_000 }],
  }
  assert.equal(expectedStart({ need: memory, nodes: [full], ahead: [] }), 7_000)
})

test('eta: the start time is unknown without measured durations or a suitable node', () => {
  assert.equal(expectedStart({ need: NEED, nodes: [etaNode([undefined])], ahead: [] }), undefined)
  assert.equal(
    expectedStart({ need: NEED, nodes: [etaNode([1_000])], ahead: jobs(2, undefined) }),
    undefined,
  )
  assert.equal(
    expectedStart({ need: { ...NEED, cpus: 9 }, nodes: [etaNode([1_000])], ahead: [] }),
    undefined,
  )
  assert.equal(expectedStart({ need: NEED, nodes: [], ahead: [] }), undefined)
})

test('eta: only a guess counts on the end of a job without a measurement', () => {
  const behind = { need: NEED, nodes: [etaNode([1_000])], ahead: jobs(1, undefined) }
  assert.equal(expectedStart(behind), undefined)
  assert.equal(expectedStart({ ...behind, mayGuess: true }), 2_000)
  const nodes = [etaNode([undefined, 1_000])]
  assert.equal(expectedStart({ need: NEED, nodes, ahead: jobs(1, 9_000) }), 10_000)
})

test('eta: the start time is never negative, and never decreases with more work ahead', async () => {
  await fc.assert(
    fc.property(
      fc.array(fc.array(fc.integer({ min: 0, max: 100_000 }), { minLength: 1, maxLength: 8 }), {
        minLength: 1,
        maxLength: 6,
      }),
      fc.array(fc.integer({ min: 1, max: 50_000 }), { maxLength: 40 }),
      (ends, durations) => {
        const nodes = ends.map((times, at) => etaNode(times, times.length, 1 + at))
        const ahead = durations.map((durationMs) => ({ durationMs, share: 1 }))
        let before = 0
        for (let count = 0; count <= ahead.length; count++) {
          const inMs = expectedStart({ need: NEED, nodes, ahead: ahead.slice(0, count) })
          assert.ok(inMs !== undefined && inMs >= before, `${inMs} after ${before}`)
          before = inMs
        }
      },
    ),
    { numRuns: 60 },
  )
})

test('eta: displayed estimates are rounded, and omitted if unknown', () => {
  assert.deepEqual(
    [100, 42_000, 60_000, 355_000, 3_600_000, 7_900_000, 5 * 86_400_000].map(formatRoughDuration),
    ['5 s', '45 s', '1 m', '6 m', '1 h', '2 h 10 m', '5 days'],
  )
  assert.equal(progressText(130_000, 299_000), '2m of ~5m')
  assert.equal(progressText(130_000, undefined), '2m')
  assert.equal(progressText(9_000, 12_000), '9s of ~12s')
})

function row(node: string, system: string, memoryGib: number, state = 'ready'): NodeMatchVerdicts {
  const verdict = (
    requirement: string,
    have: string,
    ok: boolean,
    rest: Partial<RequirementVerdict> = {},
  ): RequirementVerdict => ({
    requirement,
    want: '',
    have,
    ok,
    permanent: requirement !== 'state',
    ...rest,
  })
  const [kind = ''] = state.split(' ')
  const [busy = 0, total = 16] = [...(/(\d+)\/(\d+)/.exec(state)?.slice(1) ?? [])].map(Number)
  return {
    node,
    state: kind === 'lost' ? 'lost' : 'ready',
    cpus: { busy, total },
    verdicts: [
      verdict('system', system, system === 'x86_64-linux'),
      verdict('memory', `${memoryGib} GiB`, memoryGib >= 32, {
        brief: `${memoryGib} GiB`,
        total: memoryGib * GIB,
      }),
      verdict('state', kind, kind !== 'lost', { brief: state }),
    ],
  }
}

test('mesh why: similar nodes share a column, titled by their common name pattern', () => {
  const nodes = [
    ...Array.from({ length: 37 }, (_, at) =>
      row(`ci-${at}`, 'x86_64-linux', 64, `busy ${at % 17}/16`),
    ),
    row('ci-lost', 'x86_64-linux', 64, 'lost 4m'),
    row('big', 'x86_64-linux', 16),
    row('small', 'x86_64-linux', 8),
    row('alpha', 'aarch64-linux', 64),
    row('beta', 'aarch64-linux', 64),
  ]
  const groups = groupNodesByMismatch(nodes)
  assert.deepEqual(
    groups.map(({ title, count }) => `${title} ${count}`),
    ['ci-* 37', 'ci-lost 1', 'x86_64 2', 'aarch64 2'],
  )
  assert.equal(
    groups.reduce((sum, { count }) => sum + count, 0),
    nodes.length,
  )
  const brief = (at: number, requirement: string) =>
    groups[at]?.verdicts.find((verdict) => verdict.requirement === requirement)?.brief
  assert.equal(
    brief(0, 'state'),
    `busy ${nodes.slice(0, 37).reduce((sum, { cpus }) => sum + (cpus?.busy ?? 0), 0)}/592`,
  )
  assert.equal(brief(2, 'memory'), '<=16 GiB')
})

test('mesh why: 10,000 distinct nodes are summarized in a bounded number of groups that count every node', () => {
  const nodes = Array.from({ length: 10_000 }, (_, at): NodeMatchVerdicts => {
    const node = row(`n${at}`, 'x86_64-linux', 64)
    return {
      ...node,
      verdicts: [
        ...Array.from({ length: 14 }, (__, bit) => ({
          requirement: `feature f${bit}`,
          want: 'yes',
          have: '',
          ok: ((at >> bit) & 1) === 1,
          permanent: true,
        })),
      ],
    }
  })
  const groups = groupNodesByMismatch(nodes)
  assert.equal(groups.length, 64)
  assert.equal(
    groups.reduce((sum, { count }) => sum + count, 0),
    10_000,
  )
})

test("mesh why: node groups from several subtrees are merged if they match the job's requirements alike", () => {
  const left = groupNodesByMismatch([
    row('ci-1', 'x86_64-linux', 64),
    row('ci-2', 'x86_64-linux', 64),
  ])
  const right = groupNodesByMismatch([
    row('ci-3', 'x86_64-linux', 64),
    row('ci-4', 'x86_64-linux', 64),
    row('arm', 'aarch64-linux', 64),
  ])
  assert.deepEqual(
    mergeGroups([...left, ...right]).map(({ title, count }) => `${title} ${count}`),
    ['ci-* 4', 'arm 1'],
  )
})
