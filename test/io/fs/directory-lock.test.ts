/** Tests that a directory lock has one holder, whichever path is used, and is released when its process exits. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { lockDirectory } from '../../../src/io/fs/directory-lock.ts'
import { temporaryDirectory } from '../../store/support.ts'

const MODULE = new URL('../../../src/io/fs/directory-lock.ts', import.meta.url).href

test('directory-lock: a waiter times out, or gets the lock when the holder is killed', async (t) => {
  using place = temporaryDirectory()
  const program = `await (await import('${MODULE}')).lockDirectory(null, '.', 1); console.log('held')`
  const holder = spawn(process.execPath, ['--input-type=module', '-e', program], {
    cwd: place.path,
  })
  t.after(() => holder.kill('SIGKILL'))
  await once(holder.stdout, 'data')
  assert.equal(await lockDirectory(systemClock(), place.path, 10), undefined)
  const waiting = lockDirectory(systemClock(), place.path, 60_000)
  holder.kill('SIGKILL')
  using lock = await waiting
  assert.notEqual(lock, undefined)
})
