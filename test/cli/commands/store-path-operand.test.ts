/** Tests how commands tell a store path from other operands. */
import assert from 'node:assert/strict'
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { findStorePath } from '../../../src/cli/commands/store-path-operand.ts'
import { temporaryDirectory } from '../../store/support.ts'

test('store path operand: a link leads to one, and a plain file or a long name does not', () => {
  using directory = temporaryDirectory()
  const { path: cwd } = directory
  const hello = `/nix/store/${'0'.repeat(32)}-hello`
  mkdirSync(join(cwd, 'result'))
  writeFileSync(join(cwd, 'result/primes'), '')
  symlinkSync(hello, join(cwd, 'link'))
  assert.equal(findStorePath(cwd, './link'), hello)
  for (const text of ['./result', 'result/primes', 'result/primes/x', 'absent', 'x'.repeat(256)])
    assert.equal(findStorePath(cwd, text), undefined, text)
})
