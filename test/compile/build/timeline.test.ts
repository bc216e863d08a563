/** From the times of a build's compiles to its assessment. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { effectiveJobCount } from '../../../src/compile/build/job-count.ts'
import {
  BuildTimeline,
  type BuildCapacity,
  type MeshWait,
  type TimedCompile,
} from '../../../src/compile/build/timeline.ts'
import { assessBuild, timeBars } from '../../../src/views/build-assessment.ts'
import { BuildReport } from '../../../src/wire/jobs/build-report.ts'

const CAPACITY = { localCpus: 2, meshCpus: 8, jobs: 18 }

function remote(startMs: number, ms: number, wait: Partial<MeshWait> = {}): TimedCompile {
  const whole = { ms, workerMs: 1_000, busyMs: 0, crowdedMs: 0, ...wait }
  return { startMs, endMs: startMs + ms, kind: 'remote', compileMs: whole.workerMs, wait: whole }
}

const times = (length: number, make: (at: number) => TimedCompile): TimedCompile[] =>
  Array.from({ length }, (_, at) => make(at))

function timingOf(compiles: readonly TimedCompile[], capacity: BuildCapacity = {}) {
  const timeline = new BuildTimeline()
  for (const compile of compiles) timeline.add(compile)
  return BuildReport.shape.timing.unwrap().parse(timeline.timing({ ...CAPACITY, ...capacity }))
}

const QUEUED = times(16, (at) => remote(0, at < 8 ? 1_000 : 2_000))
const CHAIN = times(5, (at) => remote(at * 1_000, 1_000))

for (const [name, limit, effect, compiles, capacity] of [
  ['a queue for full workers', 'workers', 'faster', QUEUED],
  [
    'full workers and a busier laptop',
    'machine',
    'faster',
    [...QUEUED, remote(2_000, 1_000)],
    { localLoad: 0.9 },
  ],
  ['a busy laptop and busier workers', 'workers', 'faster', QUEUED, { localLoad: 0.9 }],
  ['a mesh of unknown size', null, 'faster', QUEUED, { meshCpus: undefined }],
  ['other builds', 'workers', 'slower', [remote(0, 5_000, { crowdedMs: 4_000 })]],
  ['slow transfers', 'link', 'slower', times(4, () => remote(0, 5_000))],
  [
    'a lost mesh',
    'link',
    'slower',
    [{ ...remote(0, 5_000, { workerMs: 0 }), kind: 'local', compileMs: 100 }],
    { meshCpus: undefined },
  ],
  ['a busy client', 'machine', 'slower', times(4, () => remote(0, 5_000, { busyMs: 4_500 }))],
  ['slow preparation', 'machine', 'slower', times(4, () => remote(0, 5_000, { ms: 1_000 }))],
  ['a chain of dependencies', 'order', 'unclear', CHAIN],
  [
    'a chain that ends on an idle local CPU',
    'order',
    'slower',
    [
      ...CHAIN,
      { startMs: 5_000, endMs: 15_000, kind: 'local', compileMs: 4_000, isOptional: true },
    ],
    { localCpus: 1 },
  ],
  ['-j1', 'jobs', 'unclear', CHAIN, { jobs: 1 }],
  ['a long generator', 'steps', 'unclear', [remote(0, 1_000), remote(9_000, 1_000)]],
  [
    'local compiles',
    'machine',
    'unused',
    times(2, () => ({ startMs: 0, endMs: 2_000, kind: 'local', compileMs: 2_000 })),
  ],
] as const)
  test(`timeline: the assessment of ${name}`, () => {
    assert.partialDeepStrictEqual(assessBuild(timingOf(compiles, capacity)), { limit, effect })
  })

test('timeline: a cache hit counts only with a measured time', () => {
  const hit = { startMs: 0, endMs: 2_000, kind: 'cached', compileMs: undefined } as const
  const unknown = timingOf([hit])
  assert.equal(
    assessBuild(unknown).summary,
    'mesh cannot tell whether it helped: the time of 1 compile is unknown.',
  )
  assert.deepEqual(timeBars(unknown), [{ label: 'elapsed', ms: 2_000, text: '2s' }])
  assert.equal(assessBuild(timingOf([hit, { ...hit, compileMs: 9_000 }])).effect, 'unclear')
})

test("timeline: a worker's load is no saving, and the build's other commands count", () => {
  const compiles = times(8, () => ({ ...remote(0, 4_000, { workerMs: 4_000 }), cpuMs: 1_000 }))
  assert.deepEqual(timingOf(compiles).estimatedAloneMs, { min: 4_000, max: 4_000 })
  assert.equal(timingOf(compiles, { commandCpuMs: 3_000 }).estimatedAloneMs.max, 5_500)
})

test('timeline: merging the intervals of a long build loses no time', () => {
  assert.partialDeepStrictEqual(timingOf(times(5_000, (at) => remote(1e12 + at * 1_500, 1_500))), {
    elapsedMs: 7_500_000,
    estimatedAloneMs: { min: 5_000_000, max: 5_000_000 },
    estimatedWaitMs: { order: 5_000_000, link: 2_500_000, steps: 0 },
  })
})

test("job count: the user's last option wins, and a script's is unknown", () => {
  for (const [command, jobs] of [
    ['make', 18],
    ['make -sj2', 2],
    ['make -j', undefined],
    ['ninja -j18 -j 3', 3],
    ['cargo build', 6],
    ['cargo build --jobs=4', 4],
    ['./build.sh', undefined],
  ] as const)
    assert.equal(
      effectiveJobCount(command.split(' '), { MAKEFLAGS: '-j18', CARGO_BUILD_JOBS: '6' }),
      jobs,
      command,
    )
})

test('timeline: there is no verdict, estimate or advice if other programs hold the CPUs', () => {
  const slow = times(4, (at) => remote(at * 5_000, 5_000))
  const judge = (cpuMs: number, compiles = slow) => {
    const timing = timingOf(compiles, { others: { cpus: 2, cpuMs } })
    const { effect, advice } = assessBuild(timing)
    return [effect, advice !== null, timeBars(timing).some(({ label }) => label === 'without mesh')]
  }
  assert.deepEqual(judge(1_000), ['slower', true, true])
  assert.deepEqual(judge(30_000), ['unclear', false, false])
  const ofOwnWorker = times(4, (at) =>
    remote(at * 5_000, 5_000, { workerMs: 5_000, isWorkerHere: true }),
  )
  assert.deepEqual(judge(30_000, ofOwnWorker).slice(1), [true, true])
})
