/** Detects boot failures from a machine's console output, long before the boot timeout. */
import assert from 'node:assert/strict'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { findFatalLine, openConsole } from '../../../src/node/power/console-watch.ts'
import { until } from '../../e2e/meshes.ts'
import { ManualClock } from '../manual-clock.ts'

function consoleOf(t: TestContext, script: string, clock: Clock = systemClock()) {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-console-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const program = join(directory, 'console')
  writeFileSync(program, `#!/bin/sh\ncd ${directory}\n${script}\n`, { mode: 0o755 })
  const target = { user: 'admin', password: 'geheim', outlet: undefined }
  const deps = { clock, signal: new AbortController().signal, path: '/usr/bin:/bin' }
  return { directory, line: openConsole(program, 'ipmi:10.0.0.7', target, deps) }
}

test('console: fatal messages of firmware, boot loaders and kernels are recognized, and normal output is not', () => {
  for (const line of [
    '[    2.1] Kernel panic - not syncing: VFS: Unable to mount root fs on unknown-block(0,0)',
    'grub rescue> ',
    'No bootable device.',
    'PXE-E61: Media test failure, check cable',
    'You are in emergency mode. After logging in, type "journalctl -xb"',
  ])
    assert.equal(findFatalLine(`Booting\r\n\u001B[1m${line}\u001B[0m\r\nmore`).line, line.trim())
  const good = '[    0.0] Linux version 6.1\n[    1.2] panic=30 in the command line\nci-a login: '
  assert.deepEqual(findFatalLine(good), { line: undefined, rest: 'ci-a login: ' })
})

test('console: a panic is detected at once, and the console program is killed', async (t) => {
  const { directory, line } = consoleOf(
    t,
    'echo $$ > pid; echo "$power_mode $power_address $power_user"; printf "Kernel pa"; sleep 0.2; echo "nic - not syncing"; sleep 1000',
  )
  assert.equal(await line, 'Kernel panic - not syncing')
  const pid = Number(readFileSync(join(directory, 'pid'), 'utf8'))
  assert.throws(() => process.kill(pid, 0), { code: 'ESRCH' })
})

test('console: five minutes of silence is a failure, but an exit of the console program is not', async (t) => {
  const clock = new ManualClock()
  const { directory, line } = consoleOf(t, 'echo on; : > begun; sleep 1000', clock)
  await until('the console', async () => (existsSync(join(directory, 'begun')) ? true : undefined))
  // Keep stepping, because late output resets the timer.
  const stepping = setInterval(() => clock.step(60_000), 20)
  t.after(() => clearInterval(stepping))
  assert.equal(await line, 'it has printed nothing for 5 minutes')
  assert.equal(await consoleOf(t, 'echo no such device; exit 1').line, undefined)
})
