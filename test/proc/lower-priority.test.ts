/** The priority of a compiler in the background. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { getPriority } from 'node:os'
import { test } from 'node:test'
import { lowerPriority } from '../../src/proc/lower-priority.ts'

test('priority: a session is lowered with the children that it has already started', async (t) => {
  const own = getPriority()
  const { pid = assert.fail(), stdout } = spawn('sh', ['-c', 'sleep 100 & echo $!; wait'], {
    detached: true,
  })
  t.after(() => process.kill(-pid))
  const child = Number(String(await once(stdout, 'data')))
  lowerPriority(pid)
  const low = Math.min(19, own + 15)
  assert.deepEqual([getPriority(pid), getPriority(child), getPriority()], [low, low, own])
})
