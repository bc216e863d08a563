/** Tests the scheduling of packages that get the largest job count: measured loads, retries, placement and the summary. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobCountOf } from '../../src/worker/throttle/job-count.ts'
import { limitText, loadText } from '../../src/views/load.ts'
import type { AttemptMeasurements } from '../../src/wire/jobs/result.ts'
import type { BuildLoad } from '../../src/wire/work/build-load.ts'
import { derivation, GIB, wholePackage } from './samples.ts'
import { failed, World, type Told, type WorldNode } from './world.ts'

const MINUTE_MS = 60_000

const wants = (wantedCpus: number): BuildLoad => ({
  cpus: 1,
  cpuMs: 0,
  memoryBytes: 0,
  running: 0,
  paused: 0,
  wantedCpus,
})

function told(
  wallMs: number,
  cpus: number,
  parallel: Partial<AttemptMeasurements['parallel']>,
  memoryBytes = GIB,
): Told {
  return {
    usage: { wallMs, cpuMs: cpus * wallMs, maxRssBytes: 0 },
    phases: { build: wallMs },
    measured: {
      memoryBytes,
      memoryFrom: 'cgroup',
      diskBytes: 0,
      parallel: { cpuWaitMs: 0, memoryWaitMs: 0, ...parallel },
    },
  }
}

const idOf = (node: WorldNode, name: string): string => node.grantOf(name).attempt.id

test('whole worker: only a job with a range of CPUs gets job counts in its lease', () => {
  const world = new World()
  const node = world.node('n', { cpus: 16 })
  world.submit('r', [
    wholePackage('whole'),
    wholePackage('serial', { cpusMax: 1 }),
    derivation('make', { cpusMax: 8 }),
    derivation('fixed', { cpus: 4 }),
  ])
  world.pass(5_000)
  assert.deepEqual(
    ['whole', 'serial', 'make', 'fixed'].map((name) => node.grantOf(name).jobs),
    [
      { min: 1, max: 64, readsOnce: true },
      undefined,
      { min: 1, max: 8, readsOnce: false },
      undefined,
    ],
  )
})

test('whole worker: allotments follow the measured loads, and a job goes where CPUs are idle', () => {
  const world = new World()
  const nodes = [world.node('n1', { cpus: 16 }), world.node('n2', { cpus: 16 })]
  world.submit('r', [wholePackage('a'), wholePackage('b')])
  world.pass(2_000)
  const [busy, calm] = nodes.toSorted((x, y) => (x.names.join() < y.names.join() ? -1 : 1))
  assert(busy !== undefined && calm !== undefined)
  busy.loads.set(idOf(busy, 'a'), wants(16))
  calm.loads.set(idOf(calm, 'b'), wants(1))
  world.pass(3_000)
  assert.deepEqual([busy.entry.allocated.cpus, calm.entry.allocated.cpus], [16, 1])
  world.submit('s', [derivation('next', { cpus: 4 })])
  calm.loads.set(idOf(calm, 'b'), wants(16))
  world.pass(3_000)
  assert.deepEqual([...calm.allotments.values()], [12, 4])
})

test('whole worker: a worker whose builds use up a resource takes no further job, and says so', () => {
  const world = new World()
  const node = world.node('n', { cpus: 8, memoryBytes: 16 * GIB })
  node.load = { unreservedBytes: 12 * GIB, exhausted: 'memory' }
  node.tell()
  world.submit('r', [derivation('small'), derivation('large', { memoryBytes: 8 * GIB })])
  world.pass(10_000)
  assert.deepEqual(node.names, [])
  const why = world.scheduler.explainer.why(world.step('r', 'small'), 'waiting', world.eventTime)
  assert.deepEqual(
    why.nodes[0]?.verdicts.filter(({ ok }) => !ok).map(({ have }) => have),
    ['memory full'],
  )
  assert.match(why.summary, /running builds use up the memory of n/)
  node.load = { unreservedBytes: 12 * GIB }
  node.tell()
  assert.deepEqual(node.names, ['small'])
  node.load = undefined
  node.tell()
  assert.deepEqual(node.names, ['small', 'large'])
})

test('whole worker: after a lack of memory the count is halved, and the next version starts lower', () => {
  const world = new World()
  const node = world.node('n', { cpus: 16, memoryBytes: 16 * GIB })
  const runOut = (width: number): void =>
    node.finish(
      { ...failed, code: 'MESH0404' },
      undefined,
      told(1_000, 1, { jobs: width, width }, 16 * GIB),
    )
  const request = world.submit('r', [wholePackage('llvm-19.1.6')])
  node.take()
  runOut(16)
  assert.equal(node.grantOf('llvm-19.1.6').jobs?.limit, 8)
  assert.deepEqual(request.notices, [
    'llvm-19.1.6 ran out of memory with 16 GiB, and is tried again with a job count of 8',
  ])
  runOut(8)
  world.restart()
  node.up()
  assert.equal(world.step('r', 'llvm-19.1.6').job?.jobsMax, 4)
  node.build(undefined, undefined, told(1_000, 4, { jobs: 4, width: 4, isLowered: true }, 10 * GIB))
  assert.equal(world.step('r', 'llvm-19.1.6').phase, 'done')

  world.submit('s', [wholePackage('llvm-19.1.7')])
  node.take()
  assert.deepEqual(node.grantOf('llvm-19.1.7').jobs, {
    min: 1,
    max: 64,
    readsOnce: true,
    bytesPerJob: 4 * GIB,
  })
  for (const width of [4, 2, 1]) runOut(width)
  assert.equal(world.step('s', 'llvm-19.1.7').failure?.code, 'MESH0404', 'one job is the least')
})

test('whole worker: one process that runs out of all memory gets a last try with one job', () => {
  const world = new World()
  const node = world.node('n', { cpus: 16, memoryBytes: 16 * GIB })
  world.submit('r', [wholePackage('xz')])
  node.take()
  for (const jobs of [16, 1]) {
    assert.equal(node.grantOf('xz').jobs?.limit, jobs === 1 ? 1 : undefined)
    const ran = told(1_000, 1, { jobs, width: 1 }, 16 * GIB)
    node.finish({ ...failed, code: 'MESH0404' }, undefined, ran)
  }
  assert.equal(world.step('r', 'xz').failure?.code, 'MESH0404')
})

test('whole worker: jobs that wait on a fully allotted farm are limited by its CPUs', () => {
  const world = new World()
  const node = world.node('n', { cpus: 1 })
  const names = ['a', 'b', 'c']
  world.submit(
    'r',
    names.map((name) => wholePackage(name)),
    { takesCopy: true },
  )
  for (const _ of names) {
    for (let second = 0; second < 60; second += 5) world.pass(5_000)
    node.build(undefined, undefined, told(MINUTE_MS, 0.5, {}))
  }
  while (world.copies.length > 0) world.copied()
  assert.equal(world.request('r').utilization?.limit, 'cpus')
})

for (const [count, wallMs] of [
  [12, 500],
  [3, 2_000],
  [2, 4_000],
] as const)
  test(`whole worker: ${count} jobs of ${wallMs} ms on one CPU are limited by that CPU`, () => {
    const world = new World()
    const node = world.node('n', { cpus: 1 })
    const jobs = Array.from({ length: count }, (_, index) => derivation(`short-${index}`))
    world.submit('r', jobs, { takesCopy: true })
    for (const _ of jobs) {
      node.take()
      world.pass(wallMs)
      node.build(undefined, undefined, told(wallMs, 0.5, {}))
    }
    while (world.copies.length > 0) world.copied()
    assert.equal(world.request('r').utilization?.limit, 'cpus')
  })

test('whole worker: a success never lowers the count, and one that needs less raises it', () => {
  const countsAt = (peakGib: number): number[] => {
    const world = new World()
    const machine = { cpus: 16, memoryBytes: 16 * GIB }
    const node = world.node('n', machine)
    return Array.from({ length: 9 }, (_, version) => {
      const name = `llvm-19.1.${version}`
      world.submit(name, [wholePackage(name)])
      node.take()
      for (const width of version === 0 ? [16, 8] : []) {
        const ran = told(1_000, 1, { jobs: width, width }, 16 * GIB)
        node.finish({ ...failed, code: 'MESH0404' }, undefined, ran)
      }
      const { most, isLowered } = jobCountOf(node.grantOf(name).jobs ?? assert.fail(), machine)
      const parallel = { jobs: most, width: most, ...(isLowered && { isLowered }) }
      node.build(undefined, undefined, told(1_000, 1, parallel, peakGib * GIB))
      return most
    })
  }
  assert.deepEqual(countsAt(15), [4, 4, 4, 4, 4, 4, 4, 4, 4])
  assert.deepEqual(countsAt(8), [4, 4, 4, 4, 8, 8, 8, 8, 16])
})

test('whole worker: a lack of memory lowers the count of no other recipe with that name', () => {
  const world = new World()
  const node = world.node('n', { cpus: 16, memoryBytes: 16 * GIB })
  const grantOf = (request: string, word: string) => {
    world.submit(request, [{ ...derivation('run-sh', { cpusMax: 8 }), args: [word] }])
    node.take()
    return node.grantOf('run-sh')
  }
  const runOut = (width: number): void =>
    node.finish({ ...failed, code: 'MESH0404' }, undefined, told(1_000, 1, { width }, 16 * GIB))
  grantOf('r', 'hungry')
  for (const width of [8, 1]) runOut(width)
  const other = grantOf('s', 'modest')
  assert.deepEqual([other.attempt.memoryBytes, other.jobs?.bytesPerJob], [0, undefined])
  node.build()
  assert.equal(grantOf('t', 'hungry').jobs?.bytesPerJob, 4 * GIB)
})

test('whole worker: small jobs without a reservation do not starve one that needs all memory', () => {
  const world = new World()
  const node = world.node('n', { cpus: 8, memoryBytes: 16 * GIB })
  const submitSmall = (n: number) => world.submit(`s${n}`, [derivation(`small${n}`)])
  submitSmall(0)
  node.load = { unreservedBytes: GIB }
  node.tell()
  world.submit('big', [derivation('big', { memoryBytes: 16 * GIB })])
  for (let n = 1; !node.names.includes('big'); n++) {
    assert(n < 10, `the worker still runs ${node.names.join()}`)
    world.pass(30_000)
    submitSmall(n)
    node.take()
    node.build(idOf(node, node.names[0] ?? ''))
    if (node.names.length === 0) node.load = undefined
    node.tell()
  }
})

test('whole worker: a long package waits a moment for a large worker, and a serial one does not', () => {
  const world = new World()
  const large = world.node('large', { cpus: 64, memoryBytes: 128 * GIB })
  world.submit('old', [
    wholePackage('long-1.0'),
    wholePackage('serial-1.0'),
    wholePackage('hungry-1.0'),
  ])
  world.pass(3_000)
  large.build(idOf(large, 'long-1.0'), undefined, told(30 * MINUTE_MS, 60, { jobs: 64 }))
  large.build(idOf(large, 'serial-1.0'), undefined, told(30 * MINUTE_MS, 1, { jobs: 64 }))
  large.build(
    idOf(large, 'hungry-1.0'),
    undefined,
    told(MINUTE_MS, 1, { jobs: 64, neededBytes: 20 * GIB }, 90 * GIB),
  )
  world.submit('other', [wholePackage('other-1.0')])
  world.pass(3_000)
  assert.equal(large.entry.allocated.cpus, 64)
  const small = world.node('small', { cpus: 4, memoryBytes: 8 * GIB })
  world.submit('new', [
    wholePackage('long-1.1'),
    wholePackage('serial-1.1'),
    wholePackage('hungry-1.1'),
  ])
  world.pass(5_000)
  assert.deepEqual(
    [large.names.toSorted(), small.names],
    [['hungry-1.1', 'long-1.1', 'other-1.0'], ['serial-1.1']],
  )
  assert.equal(
    large.grantOf('hungry-1.1').attempt.memoryBytes,
    24 * GIB,
    'one compiler at a time is reserved',
  )
})

test('whole worker: the critical path of new versions starts first', () => {
  const world = new World()
  const node = world.node('n', { cpus: 1 })
  const graphOf = (version: string) =>
    ['a', 'b', 'c'].map((name) => wholePackage(`${name}-${version}`))
  world.submit('old', graphOf('1.0'))
  for (const minutes of [1, 2, 50]) {
    node.take()
    node.build(undefined, undefined, told(minutes * MINUTE_MS, 1, {}))
  }
  world.submit('new', graphOf('2.0'))
  node.take()
  assert.deepEqual(node.names, ['c-2.0'])
})

test('whole worker: the summary says how busy the farm was, and what limited the request', () => {
  const summaryOf = (cpus: number, parallel: object): string => {
    const world = new World()
    const node = world.node('n', { cpus: 16 })
    world.submit('r', [wholePackage('a'), wholePackage('b', { after: ['a'] })], { takesCopy: true })
    for (const minutes of [1, 3]) {
      world.pass(minutes * MINUTE_MS)
      node.build(undefined, undefined, told(minutes * MINUTE_MS, cpus, parallel))
    }
    while (world.copies.length > 0) world.copied()
    world.restart()
    const { utilization } = world.request('r')
    assert(utilization !== undefined)
    return `${utilization.busy} of ${utilization.cpus}: ${limitText(utilization)}`
  }
  assert.equal(
    summaryOf(4, {}),
    '0.25 of 16: a chain of 2 dependent jobs; the longest is b (3m00s)',
  )
  assert.equal(summaryOf(15.2, {}), "0.95 of 16: the workers' CPUs")
  assert.equal(
    summaryOf(4, { memoryWaitMs: 30_000 }),
    '0.25 of 16: a chain of 2 dependent jobs; the longest is b (3m00s)',
  )
  assert.equal(
    summaryOf(4, { memoryWaitMs: 100_000 }),
    '0.25 of 16: a lack of memory, which cost 3m20s',
  )
})

test('whole worker: a load reads as a sentence', () => {
  const load = { cpus: 3.9, cpuMs: 0, memoryBytes: 1.5 * GIB, running: 0, paused: 0 }
  assert.equal(loadText(load), 'uses 3.9 CPUs and 1.5 GiB')
  assert.equal(
    loadText({ ...load, jobs: 16, running: 4, paused: 12, waitsFor: 'memory' }),
    'uses 3.9 CPUs and 1.5 GiB with a job count of 16; 4 compilers run, and 12 are paused because the worker has no memory for more',
  )
})
