/** Files that people edit while mesh reads them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { retryIfInputsChange } from '../../../src/client/upload/retry-on-change.ts'
import { fileChangedError } from '../../../src/files/file-errors.ts'

test('changing inputs: a file that changes while it is read is read again, with a notice', async () => {
  const notices: string[] = []
  let tries = 0
  const read = async (): Promise<number> => {
    tries += 1
    if (tries < 3) throw fileChangedError('/src/a.c')
    return tries
  }
  assert.equal(await retryIfInputsChange(read, (text) => notices.push(text)), 3)
  assert.deepEqual(
    notices,
    Array(2).fill('/src/a.c changed while it was read: the inputs are read again'),
  )
})

test('changing inputs: retries stop for a constantly changing file, and other errors are not retried', async () => {
  let tries = 0
  const restless = async (): Promise<void> => {
    tries += 1
    throw fileChangedError('/var/log/a')
  }
  await assert.rejects(
    retryIfInputsChange(restless, () => undefined),
    { code: 'MESH0207' },
  )
  assert.equal(tries, 5)
  const missing = async (): Promise<void> => {
    tries += 1
    throw new MeshError('MESH0205', 'x does not exist')
  }
  await assert.rejects(
    retryIfInputsChange(missing, () => undefined),
    { code: 'MESH0205' },
  )
  assert.equal(tries, 6)
})
