/** Tests that a child which a test leaves behind cannot hang a run. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { test } from 'node:test'

const SCRIPT = `
import { spawn } from 'node:child_process'
import { test } from 'node:test'
import { failIfLingering } from ${JSON.stringify(import.meta.resolve('./lingering.ts'))}
test('leaves a child', () => void spawn('sleep', ['3600'], { stdio: 'inherit' }))
failIfLingering(1)
`

test('runner: a process that outlives its tests fails, and its children are killed', () => {
  // The child shares the pipes, so this call returns only once it is dead too.
  const ran = spawnSync(process.execPath, ['--input-type=module', '-e', SCRIPT], {
    encoding: 'utf8',
    env: { PATH: process.env['PATH'] },
    timeout: 60_000,
  })
  assert.equal(ran.error, undefined)
  assert.match(ran.stderr, /keep their process alive: .*ProcessWrap/)
  assert.equal(ran.status, 1)
})
