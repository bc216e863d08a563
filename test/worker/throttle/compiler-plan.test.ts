/** Tests which compilers run: by allotments, idle CPUs and memory. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  planCompilers,
  type PlannedBuild,
  type PlannedCompiler,
} from '../../../src/worker/throttle/compiler-plan.ts'
import { CompilerTurns } from '../../../src/worker/throttle/compiler-turns.ts'
import { programKindOf } from '../../../src/worker/throttle/programs.ts'

const compilers = (count: number, more: Partial<PlannedCompiler> = {}): PlannedCompiler[] =>
  Array.from({ length: count }, () => ({ cpus: 1, memoryBytes: 10, ...more }))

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
    .map(({ runningCount, turns, waitsFor }) =>
      [runningCount, ...[...turns].map((at) => `+${at}`), waitsFor].join(' ').trim(),
    )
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

test('compiler-plan: a traced compiler runs without a CPU and without memory', () => {
  const traced = [...compilers(3, { mustRun: true }), ...compilers(1)]
  assert.equal(plan(1, [build(1, 0, { compilers: traced })], 0), '3 cpus')
})

const long = compilers(1, { isLong: true })
const due = (isFirst: boolean, ...times: number[]): PlannedCompiler[] =>
  times.flatMap((dueAtMs) => compilers(1, { isLong: !isFirst, turn: { isFirst, dueAtMs } }))

test('compiler-plan: all first turns run at once, and later ones in their order', () => {
  const of = (...each: PlannedCompiler[][]): PlannedBuild[] => [
    build(1, 0, { compilers: each.flat() }),
  ]
  assert.equal(plan(1, of(long, due(true, 2, 1), compilers(1))), '1 +2 +1 cpus')
  assert.equal(plan(1, of(long, due(false, 2, 1, 3), due(true, 9))), '1 +4 +2 cpus')
  assert.equal(plan(1, of(long, due(true, 1))), '1 +1')
})

test('compiler-plan: turns leave memory to the compilers that have a CPU', () => {
  const of = (isFirst: boolean, more: Partial<PlannedBuild> = {}): PlannedBuild[] => [
    build(1, 0, { compilers: [...long, ...due(isFirst, 1, 2, 3)], compilerBytes: 1_010, ...more }),
  ]
  assert.equal(plan(1, of(true), 5_500), '1 +1 +2 cpus')
  assert.equal(plan(1, of(true), 2_500), '1 cpus')
  assert.equal(plan(1, of(true, { memoryLimitBytes: 4_000 })), '1 +1 cpus')
  assert.equal(plan(1, of(false), 4_500), '1 cpus')
  assert.equal(plan(1, of(false), 5_500), '1 +1 cpus')
})

test('compiler-plan: within a hard allotment, a first turn replaces a long compiler', () => {
  const hard = (...each: PlannedCompiler[][]): string =>
    plan(8, [build(1, 0, { isHard: true, compilers: each.flat() })])
  assert.equal(hard(long, due(true, 1, 2)), '0 +1 policy')
  assert.equal(hard(compilers(1), due(true, 1)), '1 policy')
  assert.equal(hard(long, due(false, 1)), '1 policy')
})

test('compiler-plan: a make without a job count gets the load that stops it', () => {
  assert.equal(plan(4, [build(4, 36)]), '4 cpus')
  assert.equal(plan(4, [build(4, 38)]), '4 +4 +5 cpus')
  assert.equal(plan(4, [build(4, 38)], 100), '4 cpus')
})

test('compiler-turns: a compiler is due after two seconds of pauses, for two of CPU time', () => {
  const turns = new CompilerTurns(0)
  const at = (nowMs: number, isPaused: boolean, cpuMs: number): boolean | undefined =>
    turns.at(nowMs, { isPaused, cpuMs })?.isFirst
  assert.equal(at(1_500, true, 50), undefined)
  assert.equal(at(1_600, false, 150), undefined)
  assert.equal(at(2_100, true, 150), true)
  assert.equal(at(9_000, false, 1_990), true)
  assert.equal(at(9_050, false, 2_040), undefined)
  assert.equal(at(11_050, true, 2_040), false)
  assert.equal(at(13_000, false, 3_990), false)
  assert.equal(at(13_050, false, 4_040), undefined)
})

test('compiler-plan: each build runs one, no CPU idles, and at most CPUs plus builds run', async () => {
  const shapes = fc.array(fc.tuple(fc.integer({ min: 1, max: 8 }), fc.nat(16)), { maxLength: 8 })
  await fc.assert(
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
      ld ld.bfd x86_64-linux-gnu-ld.bfd x86_64-unknown-linux-gnu-ld.gold ld.lld lld-22 mold wasm-ld .rustc-real ..clang-19-wrapped-wrapped_
      cicc ptxas cudafe++ swift-frontend ocamlopt.opt /usr/lib/go/pkg/tool/linux_arm64/link`,
    other: `as build ldd ldconfig clangd clang-format clang-tidy python3.11 timeout ctest cc1-test sh gcc g++ collect2
      make .cargo-wrapped /usr/bin/link ./compile`,
  }
  for (const [kind, names] of Object.entries(kinds))
    for (const name of names.split(/\s+/)) assert.equal(programKindOf(name), kind, name)
})
