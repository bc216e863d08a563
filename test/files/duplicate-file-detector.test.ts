/** Tests which files of a materialized tree are copied instead of hard-linked to the store. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { DuplicateFileDetector, NO_MARK } from '../../src/files/duplicate-file-detector.ts'
import { sha256 } from '../../src/wire/core/digest.ts'

const MIB = 1024 * 1024

function copiesAmong(count: number, size: number): number {
  const duplicates = new DuplicateFileDetector()
  const file = { kind: 'file', digest: sha256('same'), size, executable: false } as const
  return Array.from({ length: count }).filter(() => duplicates.add(file) === NO_MARK).length
}

test('duplicate-file-detector: all but the first of equal files are copied, at any size and count', () => {
  assert.equal(copiesAmong(3, 10), 2)
  assert.equal(copiesAmong(1_000, 4096 * MIB), 999)
  assert.equal(copiesAmong(100_000, 1), 99_999)
})
