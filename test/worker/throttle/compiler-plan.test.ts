/** Tests which compilers run: by allotments, idle CPUs and memory. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import fc from 'fast-check'
import {
  planCompilers,
  type PlannedBuild,
  type PlannedCompiler,
} from '../../../src/worker/throttle/compiler-plan.ts'
import { programKindOf } from '../../../src/worker/throttle/programs.ts'

const compilers = (count: number, more: Partial<PlannedCompiler> = {}): PlannedCompiler[] =>
  Array.from({ length: count }, () => ({ cpus: 1, memoryBytes: 10, pausedBy: 'any', ...more }))

const build = (
  allotted: number,
  count: number,
  more: Partial<PlannedBuild> = {},
): PlannedBuild => ({
  allotted,
  isHard: false,
  otherCpus: 0,
  memoryBytes: 10 * count,
  memoryLimitBytes: undefined,
  compilerBytes: 0,
  compilers: compilers(count),
  ...more,
})

const plan = (cpus: number, builds: PlannedBuild[], freeBytes = Infinity): string =>
  planCompilers({ cpus, freeBytes }, builds)
    .map(({ runningCount, waitsFor }) => [runningCount, waitsFor].join(' ').trim())
    .join(', ')

test('compiler-plan: CPUs go by allotments, and idle ones are lent in proportion', () => {
  assert.equal(plan(16, [build(12, 16), build(4, 16)]), '12 cpus, 4 cpus')
  assert.equal(plan(16, [build(12, 2), build(4, 16)]), '2, 14 cpus')
  assert.equal(plan(16, [build(3, 16), build(1, 16)]), '12 cpus, 4 cpus')
  assert.equal(plan(16, [build(1, 16), build(15, 0, { otherCpus: 1 })]), '15 cpus, 0')
  assert.equal(plan(16, [build(3, 16, { isHard: true })]), '3 policy')
})

test('compiler-plan: work that cannot be paused takes only its own allotment and idle CPUs', () => {
  assert.equal(plan(8, [build(4, 8), build(4, 0, { otherCpus: 30 })]), '4 cpus, 0')
  assert.equal(plan(8, [build(8, 8, { otherCpus: 5 })]), '3 cpus')
  assert.equal(plan(8, [build(8, 8, { otherCpus: 0.6 })]), '8')
  assert.equal(plan(8, [build(8, 0, { compilers: compilers(8, { cpus: 4 }) })]), '2 cpus')
})

test('compiler-plan: a compiler runs only if the memory that it will need is free', () => {
  const known = build(8, 8, { compilerBytes: 1_010 })
  assert.equal(plan(8, [known], 3_500), '3 memory')
  assert.equal(plan(8, [known, known], 0), '1 memory, 1 memory')
  assert.equal(plan(8, [{ ...known, memoryLimitBytes: 2_500 }]), '2 memory-limit')
  assert.equal(
    plan(16, [known, build(8, 8)], 1_500),
    '1 memory, 8',
    'small compilers pass large ones',
  )
  // Without an earlier compiler to go by, each is expected to double.
  assert.equal(
    plan(8, [build(8, 0, { compilers: compilers(8, { memoryBytes: 1_000 }) })], 5_000),
    '5 memory',
  )
})

test('compiler-plan: a compiler under a timeout waits only for memory, and a traced one never', () => {
  const timed = build(1, 0, { compilers: compilers(4, { pausedBy: 'memory' }) })
  assert.equal(plan(2, [timed, build(1, 4)]), '4, 1 cpus')
  assert.equal(plan(2, [timed], 25), '2 memory')
  assert.equal(
    plan(
      1,
      [build(1, 0, { compilers: [...compilers(3, { pausedBy: 'none' }), ...compilers(1)] })],
      0,
    ),
    '3 cpus',
  )
})

test('compiler-plan: each build runs one, no CPU idles, and at most CPUs plus builds run', () => {
  const shapes = fc.array(fc.tuple(fc.integer({ min: 1, max: 8 }), fc.nat(20)), { maxLength: 8 })
  fc.assert(
    fc.property(
      shapes,
      fc.nat(16),
      fc.oneof(fc.constant(Infinity), fc.nat(200)),
      (each, spare, freeBytes) => {
        const builds = each.map(([allotted, count]) => build(allotted, count))
        const cpus = builds.reduce((sum, { allotted }) => sum + allotted, spare)
        const plans = planCompilers({ cpus, freeBytes }, builds)
        const running = plans.reduce((sum, { runningCount }) => sum + runningCount, 0)
        assert(running <= cpus + builds.length)
        for (const [at, { runningCount, waitsFor }] of plans.entries()) {
          const [allotted = 0, count = 0] = each[at] ?? []
          assert(runningCount >= Math.min(1, count))
          assert.equal(waitsFor === undefined, runningCount === count)
          if (waitsFor === 'cpus') assert(running >= cpus && runningCount >= allotted)
        }
      },
    ),
  )
})

test('programs: compilers and linkers are known by the names that distributions give them', () => {
  const kinds = {
    compiler: `cc1 cc1plus lto1 f951 clang clang++ clang-19 clang-22.1 aarch64-linux-gnu-clang rustc clippy-driver rust-lld
      ld ld.bfd x86_64-linux-gnu-ld.bfd x86_64-unknown-linux-gnu-ld.gold ld.lld lld-22 mold wasm-ld`,
    launcher: 'sh bash gcc g++ x86_64-linux-gnu-gcc-12 collect2 lto-wrapper mesh-sandbox',
    'build-tool': 'make gmake ninja cargo',
    other: 'as build ldd ldconfig clangd clang-format clang-tidy python3.11 timeout ctest cc1-test',
  }
  for (const [kind, names] of Object.entries(kinds))
    for (const name of names.split(/\s+/)) assert.equal(programKindOf(name), kind, name)
})
