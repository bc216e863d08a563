/** Tests that the release run loses no test, stops at a failure, and notices changed scripts. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { globSync, mkdirSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { ROOT } from '../runner/checkout.ts'
import { textOf } from '../runner/kinds.ts'
import { changedSteps } from './changed-scripts.ts'
import { runSteps } from './run-steps.ts'
import { STEPS, type Step } from './steps.ts'

const step = (name: string, command: string, more: Partial<Step> = {}): Step => ({
  name,
  about: '',
  command,
  files: [],
  ...more,
})

function openCheckout() {
  const scratch = mkdtempDisposableSync(join(tmpdir(), 'mesh-release-'))
  const root = scratch.path
  mkdirSync(join(root, '.ci'))
  writeFileSync(join(root, '.ci/passed.json'), '{}')
  const progressFile = join(root, 'progress')
  const lines: string[] = []
  const say = (line: string): void => void lines.push(line)
  return {
    root,
    lines,
    run: (steps: readonly Step[], setUp?: string) =>
      runSteps(steps, { root, seed: 7, progressFile, setUpOf: () => setUp, say }),
    progress: (): unknown => JSON.parse(readFileSync(progressFile, 'utf8')),
    [Symbol.dispose]: () => scratch.remove(),
  }
}

test('release: each file with tests is in exactly one step', () => {
  const withTests = [
    ...globSync('test/**/*.test.ts', { cwd: ROOT }),
    ...globSync('test/{clients,collections,machines}/*.ts', { cwd: ROOT }).filter((file) =>
      /^import \{.*\b(?:test|suite)\b.*\} from 'node:test'/m.test(textOf(file)),
    ),
  ]
  assert.deepEqual(STEPS.flatMap(({ files }) => files).toSorted(), withTests.toSorted())
  const idle = STEPS.filter(
    ({ command, files }) => /test\/run\.ts|--test\b/.test(command) && files.length === 0,
  )
  assert.deepEqual(idle, [])
})

test('release: a run stops at a step that fails or skips tests, and records what is left', async () => {
  for (const [command, why] of [
    ['exit 3', 'it ended with 3'],
    ['echo ℹ skipped 2', 'it skipped tests'],
    ['echo ﹣ a suite', 'it skipped tests'],
  ] as const) {
    using checkout = openCheckout()
    const first = step('a', 'echo ℹ skipped 0; echo "$MESH_TEST_SEED"', { files: ['x  y'] })
    assert.equal(await checkout.run([first, step('b', command), step('c', 'echo c')]), false)
    assert(checkout.lines.includes('7 x  y'), checkout.lines.join('\n'))
    assert.equal(checkout.lines.at(-1), `==> b failed: ${why}`)
    assert.deepEqual(checkout.progress(), { seed: 7, left: ['b', 'c'] })
  }
})

test('release: a step whose set-up fails does not run', async () => {
  using checkout = openCheckout()
  assert.equal(await checkout.run([step('a', 'echo ran')], 'false'), false)
  assert(!checkout.lines.includes('ran'))
})

test('release: a script counts as changed until its step has passed with it', async () => {
  using checkout = openCheckout()
  const { root } = checkout
  for (const name of ['one', 'two', 'shared']) writeFileSync(join(root, name), name)
  const steps = [
    step('plain', 'false'),
    step('benches', 'ls', { scripts: { one: ['one', 'shared'], two: ['two', 'shared'] } }),
  ]
  const changed = (): string[] => changedSteps(root, steps).map(({ command }) => command)
  assert.deepEqual(changed(), ['ls one two'])
  assert.equal(await checkout.run(changedSteps(root, steps)), true)
  assert.deepEqual(changed(), [])
  writeFileSync(join(root, 'two'), 'edited')
  assert.equal(await checkout.run(changedSteps(root, steps), 'false'), false)
  assert.deepEqual(changed(), ['ls two'])
  writeFileSync(join(root, 'shared'), 'edited')
  assert.deepEqual(changed(), ['ls one two'])
})

test('release: an unknown step is refused before any runs', () => {
  const { status, stdout, stderr } = spawnSync(join(ROOT, '.ci/release'), ['demo', 'typo'], {
    encoding: 'utf8',
  })
  assert.deepEqual([status, stdout], [2, ''])
  assert.match(stderr, /^There is no step or option typo\.\nusage: /)
})
