/** Files that people edit while mesh reads them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../src/base/errors.ts'
import { untilSteady } from '../../src/client/upload/until-steady.ts'
import { changed } from '../../src/files/refusal.ts'

test('until-steady: a file that changed is read again, with a notice', async () => {
  const notices: string[] = []
  let tries = 0
  const read = async (): Promise<number> => {
    tries += 1
    if (tries < 3) throw changed('/src/a.c')
    return tries
  }
  assert.equal(await untilSteady(read, (text) => notices.push(text)), 3)
  assert.deepEqual(
    notices,
    Array(2).fill('/src/a.c changed while it was read: the inputs are read again'),
  )
})

test('until-steady: gives up on a constantly changing file, and does not retry other errors', async () => {
  let tries = 0
  const restless = async (): Promise<void> => {
    tries += 1
    throw changed('/var/log/a')
  }
  await assert.rejects(
    untilSteady(restless, () => undefined),
    { code: 'MESH0207' },
  )
  assert.equal(tries, 5)
  const missing = async (): Promise<void> => {
    tries += 1
    throw new MeshError('MESH0205', 'x does not exist')
  }
  await assert.rejects(
    untilSteady(missing, () => undefined),
    { code: 'MESH0205' },
  )
  assert.equal(tries, 6)
})
