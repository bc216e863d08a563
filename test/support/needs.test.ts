/** Tests that a test run names missing programs and prints the command that installs them. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { test } from 'node:test'
import { installCommand, lacks } from './needs.ts'

test('needs: a run skips tests with missing programs, and ends with the install command', () => {
  const files = ['test/nix/archives/decompress-archive.test.ts', 'test/node/api/alerts.test.ts']
  const { status, stdout } = spawnSync(process.execPath, ['test/run.ts', ...files], {
    cwd: join(import.meta.dirname, '../..'),
    env: { PATH: '/nonexistent' },
    encoding: 'utf8',
  })
  assert.equal(status, 0, stdout)
  assert.match(stdout, /﹣ alerts: .* # not installed: promtool$/m)
  const command = 'apt-get update && apt-get install -y --no-install-recommends prometheus xz-utils'
  assert.equal(
    stdout.trimEnd().split('\n').at(-1)?.trim(),
    process.geteuid?.() === 0 ? command : `sudo sh -c '${command}'`,
  )
})

test('needs: the install command runs scripts after packages, and ignores other skip reasons', () => {
  assert.equal(lacks(), false)
  assert.equal(installCommand(['only root can become somebody else']), undefined)
  assert.equal(
    installCommand(['not installed: the build users of Nix, nix-build', 'not installed: cc, gcc']),
    'apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev nix-bin && scripts/nix-users.sh',
  )
})
