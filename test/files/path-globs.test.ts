/** `exclude` matches what git ignores. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { isExcluded, isIncluded } from '../../src/files/path-globs.ts'
import { lacks } from '../support/needs.ts'

const NAMES = ['a', '.a', '..a', 'a.env', '.env', '.prod.env', '#a#', '*', 'a b', '[a]', '...']
const PATHS = ['', 'a/', '.a/', 'a/.a/', '.a/.a/a/'].flatMap((above) =>
  NAMES.map((name) => above + name),
)
const GLOBS =
  String.raw`* *.env ?env ?a [.]a [!a]a [^a]* [[:punct:]]a .* *a **/*.env **/.env **/a a/** .a/** a/* */a
  */*/a /* /*.env a/**/a **/.a/** *.* .?* ** a/**/*.env \#a# \* \.env a\.env \[a] ??? */`.split(
    /\s+/,
  )

test('path-globs: exclude agrees with git check-ignore', { skip: lacks('git') }, () => {
  using top = mkdtempDisposableSync(join(tmpdir(), 'mesh-globs-'))
  const git = (words: readonly string[], input = '') =>
    spawnSync('git', words, {
      cwd: top.path,
      input,
      encoding: 'utf8',
      env: { PATH: process.env['PATH'] },
    })
  git(['init', '-q'])
  for (const glob of GLOBS) {
    writeFileSync(join(top.path, '.git/info/exclude'), `${glob}\n`)
    // A walk does not enter an excluded directory.
    const excluded = PATHS.filter((path) =>
      path
        .split('/')
        .some((_, at, names) =>
          isExcluded([glob], names.slice(0, at + 1).join('/'), () => at + 1 < names.length),
        ),
    )
    const { stdout } = git(['check-ignore', '-z', '--stdin'], PATHS.join('\0'))
    assert.deepEqual(excluded, stdout.split('\0').slice(0, -1), glob)
  }
})

test('path-globs: braces match hidden files too', () => {
  for (const glob of ['*.{pem,key}', '*{1..3}.key'])
    assert(
      isExcluded([glob], '.ssh/.id2.key', () => false),
      glob,
    )
})

test('path-globs: other spellings of a path match in both lists', () => {
  for (const [glob, path] of [
    ['config/./a.key', 'config/a.key'],
    [String.raw`config/sub\a.key`, 'config/sub/a.key'],
    ['[.]clang-format', '.clang-format'],
  ] as const)
    for (const matches of [isExcluded, isIncluded])
      assert(
        matches([glob], path, () => false),
        glob,
      )
  assert(isExcluded(['config/./*.key'], 'config/.a.key', () => false))
})
