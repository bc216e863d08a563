/** Tests which equal headers a result of clang may have read. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { haveOwnInodes } from '../../../../src/compile/cc/job/verify.ts'

const MIB = 1024 * 1024

test('verify: a result is refused if its sandbox may have given equal headers one inode', () => {
  const holds = (count: number, size: number): boolean =>
    haveOwnInodes(
      { dependencyFile: undefined },
      Array.from({ length: count }, () => ({ size })),
    )
  assert.deepEqual(
    [holds(2, 0), holds(2, MIB), holds(2, MIB + 1), holds(63, MIB), holds(64, MIB)],
    [true, true, false, true, false],
  )
})
