/** Tests that tiers and shards lose no test. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { ROOT } from './checkout.ts'
import { groupsOf, parseShard, secondsOfGroup, shardOf } from './groups.ts'
import { selectionOf, tierOf } from './tiers.ts'

const files = globSync('test/**/*.test.ts', { cwd: ROOT }).toSorted()

test('tiers: the folder decides, unless the title or the file has a tag', () => {
  const slow = ['a', 'slow'].join(' @')
  assert.equal(tierOf('test/base/glob.test.ts', 'a'), 'core')
  assert.equal(tierOf('test/base/glob.test.ts', slow), 'extended')
  assert.equal(tierOf('test/e2e/standalone.test.ts', 'a'), 'extended')
  assert.equal(tierOf('test/e2e/standalone.test.ts', 'a @core'), 'core')
  assert.equal(tierOf('test/e2e/make-defaults.test.ts', 'a'), 'core')
  assert.deepEqual(selectionOf('test/e2e/make-defaults.test.ts', 'extended'), { kind: 'none' })
  assert.deepEqual(selectionOf('test/web/dashboard.test.ts', 'core'), { kind: 'none' })
})

test('tiers: no tag is in a subtest or a shared module, where its test would run in neither tier', () => {
  const misplaced = globSync('test/**/*.ts', { cwd: ROOT })
    .filter((file) => !file.startsWith('test/runner/'))
    .filter((file) => {
      const before = file.endsWith('.test.ts') ? String.raw`\w\.test\(\s*['"\x60].*` : ''
      const tag = new RegExp(String.raw`${before} @(?:slow|tools|root|core)\b`)
      return tag.test(readFileSync(join(ROOT, file), 'utf8'))
    })
  assert.deepEqual(misplaced, [])
})

test('shards: each file is in exactly one, and they take about equally long', () => {
  const groups = groupsOf(files)
  for (const count of [1, 2, 3, 8]) {
    const shards = Array.from({ length: count }, (_, at) =>
      shardOf(groups, { index: at + 1, count }),
    )
    assert.deepEqual(shards.flatMap((own) => own.flatMap((group) => group.files)).toSorted(), files)
    const seconds = shards.map((own) => own.reduce((sum, one) => sum + secondsOfGroup(one), 0))
    assert(Math.max(...seconds) < 1.1 * Math.min(...seconds), seconds.join())
  }
  for (const text of ['0/3', '4/3', '1', '1/2/3', '']) assert.equal(parseShard(text), undefined)
})

test('runner: the two tiers of a file add up to all its tests, and the core says what it left out', () => {
  const run = (tier: string) => {
    const args = ['test/run.ts', '--tier', tier, 'test/nix/decompress-archive']
    const { stdout, status } = spawnSync(process.execPath, args, {
      cwd: ROOT,
      env: { PATH: '/nonexistent' },
      encoding: 'utf8',
    })
    assert.equal(status, 0, stdout)
    return { stdout, titles: stdout.match(/(?<=^[✔﹣] ).*(?= \(\d)/gm) ?? [] }
  }
  const [core, extended, all] = [run('core'), run('extended'), run('all')]
  assert(core.titles.length > 0 && extended.titles.length > 0)
  assert.deepEqual([...core.titles, ...extended.titles].toSorted(), all.titles.toSorted())
  assert.match(core.stdout, /It left out:\n[^]*npm run test:extended\n/)
})
