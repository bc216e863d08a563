/** Each invariant in docs/invariants.md names tests that exist. */
import assert from 'node:assert/strict'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'

const root = join(import.meta.dirname, '../..')

test('docs: the tests listed for each invariant exist', () => {
  const rows = readFileSync(join(root, 'docs/invariants.md'), 'utf8')
    .split('\n')
    .filter((line) => /^\| (?!invariant |-)/.test(line))
  const wrong = rows.flatMap((row) => {
    const [, what = '', tests = ''] = row.split(/ +\| +|^\| /)
    const paths = [...tests.matchAll(/`([^`]+)`/g)].map(([, path = '']) => path)
    if (paths.length === 0) return [`${what}: no test`]
    return paths
      .filter((path) => !existsSync(join(root, 'test', path)))
      .map((path) => `${what}: test/${path} does not exist`)
  })
  assert.deepEqual(wrong, [])
  assert(rows.length > 30, `${rows.length} invariants`)
})
