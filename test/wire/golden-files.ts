/** Golden files of encodings that must never change. Line 1 is the sha256, and line 2 the bytes in hex. */
import assert from 'node:assert/strict'
import { readFile } from 'node:fs/promises'
import { sha256 } from '../../src/wire/core/digest.ts'

export async function golden(
  name: string,
): Promise<{ readonly digest: string; readonly bytes: Buffer }> {
  const text = await readFile(new URL(`../fixtures/golden/${name}.txt`, import.meta.url), 'utf8')
  const [digest = '', hex = ''] = text.split('\n')
  return { digest, bytes: Buffer.from(hex, 'hex') }
}

/** Asserts that `bytes` match the golden file, and returns the file's bytes. */
export async function assertGolden(name: string, bytes: Uint8Array): Promise<Buffer> {
  const expected = await golden(name)
  assert.equal(
    Buffer.from(bytes).toString('hex'),
    expected.bytes.toString('hex'),
    `${name}: the encoding has changed`,
  )
  assert.equal(sha256(expected.bytes), expected.digest)
  return expected.bytes
}
