/** Tests the kinds of tests, and that tiers and shards lose no test. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { globSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { ROOT } from './checkout.ts'
import { groupsOf, parseShard, shardOf } from './groups.ts'
import { kindOf, KINDS } from './kinds.ts'
import { MAIN_JOBS } from './main-jobs.ts'
import { selectionOf, tierOf, TIERS } from './tiers.ts'

const files = globSync('test/**/*.test.ts', { cwd: ROOT }).toSorted()
/** A file of unit tests, and one with tests of both other kinds. */
const MIXED = ['test/base/glob', 'test/nix/decompress-archive']

function runner(...args: readonly string[]) {
  const { stdout, stderr, status } = spawnSync(process.execPath, ['test/run.ts', ...args], {
    cwd: ROOT,
    env: { PATH: '/nonexistent' },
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

test('tiers: the core has the unit tests and the main jobs, and sampled files run again in full', () => {
  const [start = ''] = MAIN_JOBS['test/e2e/standalone.test.ts'] ?? []
  assert.equal(tierOf('test/base/glob.test.ts', 'a'), 'core')
  assert.equal(tierOf('test/store/http.test.ts', 'a'), 'extended')
  assert.equal(tierOf('test/e2e/standalone.test.ts', 'a'), 'extended')
  assert.equal(tierOf('test/e2e/standalone.test.ts', start), 'core')
  assert.equal(selectionOf('test/web/dashboard.test.ts', 'core'), undefined)
  assert.notEqual(selectionOf('test/sim/sim.test.ts', 'core'), undefined)
  assert.deepEqual(selectionOf('test/sim/sim.test.ts', 'extended'), {})
  assert.deepEqual(
    Object.keys(MAIN_JOBS).filter((file) => !files.includes(file)),
    [],
  )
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

test('shards: each file is in exactly one, and they take about equally long', () => {
  const groups = groupsOf(files, 'all')
  for (const count of [1, 2, 3, 8]) {
    const shards = Array.from({ length: count }, (_, at) =>
      shardOf(groups, { index: at + 1, count }),
    )
    assert.deepEqual(shards.flatMap((own) => own.flatMap((group) => group.files)).toSorted(), files)
    const seconds = shards.map((own) => own.reduce((sum, one) => sum + one.seconds, 0))
    assert(Math.max(...seconds) < 1.1 * Math.min(...seconds), seconds.join())
  }
  for (const text of ['0/3', '4/3', '1', '1/2/3', '']) assert.equal(parseShard(text), undefined)
})

test('runner: the tiers add up to all tests, and so do the kinds', () => {
  const titlesOf = (...args: readonly string[]): string[] => {
    const { status, text, titles } = runner(...args, ...MIXED)
    assert(status === 0 && titles.length > 0, text)
    if (args.includes('core')) assert.match(text, /To run others:\n.*npm run test:extended\n/)
    return titles
  }
  const all = titlesOf().toSorted()
  assert.deepEqual(TIERS.flatMap((tier) => titlesOf('--tier', tier)).toSorted(), all)
  assert.deepEqual(KINDS.flatMap((kind) => titlesOf('--kind', kind)).toSorted(), all)
})

test('runner: --title runs one test, and fails if no title has the text', () => {
  const [title = ''] = runner('test/base/glob').titles
  assert.deepEqual(runner('test/base/glob', '--title', title).titles, [title])
  const { status, text } = runner('test/base/glob', '--title', 'no such (title')
  assert.equal(status, 1)
  assert.match(text, /No test of these files has a title that contains: no such \(title/)
})
