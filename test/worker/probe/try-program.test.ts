/** Running probe programs that have just been written. @mesh */
import assert from 'node:assert/strict'
import { chmodSync, closeSync, copyFileSync, mkdtempSync, openSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { tryProgram } from '../../../src/worker/probe/try-program.ts'

test('try-program: a program that is still open for writing is tried again', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-try-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const program = join(directory, 'true')
  copyFileSync('/bin/true', program)
  chmodSync(program, 0o755)
  const file = openSync(program, 'r+')
  const trial = tryProgram(program, [])
  closeSync(file)
  assert.equal((await trial).code, 0)
  const held = openSync(program, 'r+')
  t.after(() => closeSync(held))
  const { code, why } = await tryProgram(program, [])
  assert.equal(code, undefined)
  assert.match(why, /ETXTBSY/)
})
