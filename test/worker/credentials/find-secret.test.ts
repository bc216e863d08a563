/** The search for secrets in the outputs of downloads. */
import assert from 'node:assert/strict'
import { mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { findSecretIn } from '../../../src/worker/credentials/find-secret.ts'
import { temporaryDirectory } from '../../store/support.ts'

test('a secret is found in a name, a link, and across two reads of a file', async () => {
  using directory = temporaryDirectory()
  const secrets = new Map([
    ['USER', 'ann'],
    ['TOKEN', 'token-of-ann'],
  ])
  const below = join(directory.path, 'below')
  const searchAfter = (make: () => void): Promise<string | undefined> => {
    rmSync(below, { recursive: true, force: true })
    mkdirSync(below)
    make()
    return findSecretIn(directory.path, secrets)
  }
  const file = join(below, 'file')
  assert.equal(await searchAfter(() => writeFileSync(file, 'ann')), undefined)
  assert.equal(await searchAfter(() => mkdirSync(join(below, 'a-token-of-ann'))), 'TOKEN')
  assert.equal(await searchAfter(() => symlinkSync('/token-of-ann', file)), 'TOKEN')
  const long = `${' '.repeat(64 * 1024 - 5)}token-of-ann`
  assert.equal(await searchAfter(() => writeFileSync(file, long)), 'TOKEN')
})
