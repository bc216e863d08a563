/** Tests the kinds of tests, and what each tier runs. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { globSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { ROOT } from './checkout.ts'
import { CI_FILES, CI_TITLES, LEFT_TO_RELEASE } from './ci-tests.ts'
import { RECORDED_SECONDS } from './durations.ts'
import { kindOf } from './kinds.ts'
import { MAIN_JOBS } from './main-jobs.ts'
import { selectionOf } from './tiers.ts'

const files = globSync('test/**/*.test.ts', { cwd: ROOT }).toSorted()
/** A file of unit tests, and one with tests of both other kinds. */
const MIXED = ['test/base/glob', 'test/nix/archives/decompress-archive']

function runner(...args: readonly string[]) {
  const { stdout, stderr, status } = spawnSync(process.execPath, ['test/run.ts', ...args], {
    cwd: ROOT,
    env: { PATH: process.env['PATH'] },
    encoding: 'utf8',
  })
  return { status, text: stdout + stderr, titles: stdout.match(/(?<=^[✔﹣] ).*(?= \(\d)/gm) ?? [] }
}

test('kinds: what a file and its helpers need decides', () => {
  for (const [name, kind] of Object.entries({
    'base/glob': 'unit',
    'sim/sim': 'unit',
    'store/http': 'mesh',
    'cli/commands/commands': 'mesh',
    'e2e/make-defaults': 'mesh',
    'e2e/bazel/build': 'system',
    'e2e/full-disk': 'system',
    'compat/upgrade': 'system',
    'web/dashboard': 'system',
  }))
    assert.equal(kindOf(`test/${name}.test.ts`), kind, name)
})

test('kinds: a unit test fails if it starts a process or thread, or opens a socket', () => {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'mesh-guard-'))
  const path = join(scratch.path, 'needs.mjs')
  writeFileSync(
    path,
    `import ${JSON.stringify(join(ROOT, 'test/runner/unit-guard.ts'))}
    import { spawn, spawnSync } from 'node:child_process'
    import { once } from 'node:events'
    import { createServer } from 'node:net'
    import { test } from 'node:test'
    import { Worker } from 'node:worker_threads'
    test('process', () => once(spawn('/bin/sh', ['-c', ':']), 'exit'))
    test('waited process', () => void spawnSync('/bin/sh', ['-c', ':']))
    test('thread', () => once(new Worker('', { eval: true }), 'exit'))
    test('socket', () => once(createServer().listen(0, '127.0.0.1').unref(), 'listening'))
    test('tagged @tools', () => void spawnSync('/bin/sh', ['-c', ':']))
    test('nothing', () => {})`,
  )
  const args = ['--test-reporter=tap', path]
  const { stdout } = spawnSync(process.execPath, args, { env: {}, encoding: 'utf8' })
  const failed = stdout.match(/(?<=^not ok \d - ).*/gm)
  assert.deepEqual(failed, ['process', 'waited process', 'thread', 'socket'], stdout)
  assert.match(stdout, /^# pass 2$/m)
})

test('tiers: the core has the unit tests and the main jobs, and CI repeats none of them', () => {
  const [start = ''] = MAIN_JOBS['test/e2e/standalone.test.ts'] ?? []
  assert(selectionOf('test/e2e/standalone.test.ts', 'core')?.only?.test(start))
  assert.equal(selectionOf('test/web/dashboard.test.ts', 'core'), undefined)
  assert.equal(selectionOf('test/base/glob.test.ts', 'ci'), undefined)
  assert.equal(selectionOf('test/e2e/provision.test.ts', 'ci'), undefined)
  assert(selectionOf('test/store/http.test.ts', 'ci')?.except?.test(start))
})

test('tiers: each row of their lists names test files', () => {
  const listed = [...Object.keys(MAIN_JOBS), ...Object.keys(CI_TITLES), ...CI_FILES]
  const stale = [
    ...listed.filter((file) => !files.includes(file)),
    ...LEFT_TO_RELEASE.filter((start) => !files.some((file) => file.startsWith(start))),
  ]
  assert.deepEqual(stale, [])
})

test('durations: each test file has a recorded time', () => {
  const missing = files.filter((file) => !RECORDED_SECONDS.has(file))
  assert.deepEqual(missing, [], `run: UPDATE_DURATIONS=1 npm test -- ${missing.join(' ')}`)
})

test('tiers: no tag is in a subtest or a shared module, where its test would run in neither tier', () => {
  const misplaced = globSync('test/**/*.ts', { cwd: ROOT })
    .filter((file) => !file.startsWith('test/runner/'))
    .filter((file) => {
      const before = file.endsWith('.test.ts') ? String.raw`\w\.test\(\s*['"\x60].*` : ''
      const tag = new RegExp(String.raw`${before} @(?:tools|root)\b`)
      return tag.test(readFileSync(join(ROOT, file), 'utf8'))
    })
  assert.deepEqual(misplaced, [])
})

test('runner: the core and CI add up to all tests of a module', { skip: lacks('xz') }, () => {
  const titlesOf = (...args: readonly string[]): string[] => {
    const { status, text, titles } = runner(...args, ...MIXED)
    assert(status === 0 && titles.length > 0, text)
    return titles
  }
  const all = titlesOf().toSorted()
  assert.deepEqual(['core', 'ci'].flatMap((tier) => titlesOf('--tier', tier)).toSorted(), all)
})

test('runner: a wrong option gets the usage', () => {
  const { status, text } = runner('--kind', 'unit')
  assert.equal(status, 2)
  assert.match(text, /^Unknown option '--kind'\nusage: npm test /)
})

test('runner: --title runs one test, and fails if no title has the text', () => {
  const [title = ''] = runner('test/base/glob').titles
  assert.deepEqual(runner('test/base/glob', '--title', title).titles, [title])
  const { status, text } = runner('test/base/glob', '--title', 'no such (title')
  assert.equal(status, 1)
  assert.match(text, /No test of these files has a title that contains: no such \(title/)
})
