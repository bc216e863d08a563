/** Tests the selection of `npm test -- --quick`, and the failure of a run without tests. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { test } from 'node:test'
import { checkoutFiles, ROOT } from './checkout.ts'
import { secondsOf } from './durations.ts'
import { INDIRECT_TESTS } from './indirect-tests.ts'
import { BUDGET_SECONDS, describePlan, planQuickRun, stagesOf } from './quick-plan.ts'
import { filesMatching, TestFinder, testsMatching } from './test-finder.ts'

const files = checkoutFiles()
const finder = new TestFinder(files)
const chosenFor = (file: string): readonly string[] => planQuickRun([finder.testsOf(file)]).chosen

test('quick: every source file has tests that fit into the budget', () => {
  const sources = files.filter((file) => file.startsWith('src/'))
  assert(sources.length > 500, `${sources.length} source files`)
  const wrong = sources.filter((file) => {
    const seconds = chosenFor(file).reduce((sum, one) => sum + secondsOf(one), 0)
    return seconds === 0 || seconds > BUDGET_SECONDS
  })
  assert.deepEqual(wrong, [])
})

test('quick: each glob in the table of indirect tests matches a file', () => {
  const stale = [
    ...Object.keys(INDIRECT_TESTS).filter((glob) => filesMatching(glob).length === 0),
    ...Object.values(INDIRECT_TESTS)
      .flat()
      .filter((glob) => testsMatching(glob).length === 0),
  ]
  assert.deepEqual(stale, [])
})

test('quick: tests are found through imports, helpers, programs and the browser', () => {
  for (const [file, expected] of Object.entries({
    'src/jobs/part-sender.ts': 'jobs/job-queue',
    'src/node/departure/pass.ts': 'node/departure/hand-over',
    'src/compile/lto/distributor-options.ts': 'e2e/thinlto',
    'src/worker/sandbox/mesh-filter.c': 'worker/sandbox/filter',
    'src/web/pages/queue.tsx': 'web/dashboard',
    'test/worker/sandbox/forbidden-calls.c': 'worker/sandbox/filter',
    'test/base/glob.test.ts': 'base/glob',
  }))
    assert(chosenFor(file).includes(`test/${expected}.test.ts`), file)
  assert.deepEqual(chosenFor('src/base/unused.ts'), [])
  assert.deepEqual(chosenFor('test/base/deleted.test.ts'), [])
})

test('quick: changed files share the budget, and the rest is named', () => {
  const plan = planQuickRun(
    [
      ['a1', 'a2', 'a3'],
      ['b1', 'a1', 'b3'],
    ],
    () => BUDGET_SECONDS / 3,
  )
  assert.deepEqual(plan, { chosen: ['a1', 'b1', 'a2'], leftOut: ['a3', 'b3'] })
  assert.match(describePlan(plan), /npm test -- a3 b3$/)
})

test('quick: each changed file gets one test even beyond the budget', () => {
  const plan = planQuickRun([['a1', 'a2'], ['b1']], () => BUDGET_SECONDS)
  assert.deepEqual(plan.chosen, ['a1', 'b1'])
})

test('quick: the leading short files run before all others', () => {
  const stages = stagesOf({ chosen: ['2', '5', '40', '3', '90'], leftOut: [] }, Number)
  assert.deepEqual(
    stages.map((stage) => stage.join()),
    ['2,5', '90,40,3'],
  )
})

test('runner: a prefix that matches nothing, or a file without tests, fails the run', () => {
  for (const [args, message] of [
    [['test/base/glob', 'test/typo'], /No test file has a path that begins with test\/typo/],
    [['--quick', 'LICENSE'], /No test ran for LICENSE/],
  ] as const) {
    const ran = spawnSync(process.execPath, ['test/run.ts', ...args], {
      cwd: ROOT,
      encoding: 'utf8',
    })
    assert.match(ran.stdout + ran.stderr, message)
    assert.equal(ran.status, 1)
  }
})
