/** Tests which skipped tests the core accepts. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdtempDisposableSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { compileNoNamespaces } from '../support/namespaces.ts'
import { ROOT } from './checkout.ts'

test('runner: without namespaces the core names its skipped tests and passes, unless one lacks something else', () => {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'mesh-skips-'))
  const filter = compileNoNamespaces(scratch.path)
  const args = ['docker', process.execPath, 'test/run.ts', '--tier', 'core', 'test/e2e/isolation']
  const run = (PATH?: string) =>
    spawnSync(filter, args, { cwd: ROOT, env: { PATH }, encoding: 'utf8' })

  const excused = run(process.env['PATH'])
  assert.equal(excused.status, 0, excused.stdout)
  assert.match(
    excused.stdout,
    /need a sandbox:\n {2}isolation: .*\nThey were skipped, .*not permitted/,
  )

  const refused = run('/nonexistent')
  assert.equal(refused.status, 1, refused.stdout)
  assert.match(
    refused.stdout,
    /must not skip these tests:\n {2}isolation: .*\n {4}not installed: cc/,
  )
})
