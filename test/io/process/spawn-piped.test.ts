/** A program that cannot be started is an error for its caller, and does not end the process. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { test } from 'node:test'

const MODULE = new URL('../../../src/io/process/spawn-piped.ts', import.meta.url).href
const SCRIPT = `import { openSync } from 'node:fs'
import { spawnPiped } from '${MODULE}'
const { stdout } = process
spawnPiped('/nonexistent', []).stdin.end('unread')
try { for (;;) openSync('/dev/null') } catch {}
try { spawnPiped('/bin/sh', []) } catch (error) { stdout.write(error.message) }`

test('spawn piped: neither a missing program nor a lack of descriptors is an uncaught error', () => {
  const node = [process.execPath, '--input-type=module', '-e', SCRIPT]
  const args = ['-c', 'ulimit -n 64 && exec "$@"', 'sh', ...node]
  const { status, stdout, stderr } = spawnSync('/bin/sh', args, { encoding: 'utf8' })
  assert.deepEqual(
    [status, stdout],
    [0, '/bin/sh cannot be started: too many files are open'],
    stderr,
  )
})
