/** The index of store objects recovers when what kept it from opening is gone. */
import assert from 'node:assert/strict'
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { pino } from 'pino'
import { ObjectIndex } from '../../src/gateway/nix/object-index.ts'
import { sha256 } from '../../src/wire/digest.ts'
import { temporaryDirectory } from '../store/support.ts'

test('object index: a failure to open it is not remembered', async () => {
  using place = temporaryDirectory()
  const obstacle = join(place.path, 'nix')
  writeFileSync(obstacle, '')
  await using index = new ObjectIndex(pino({ enabled: false }), {
    directory: join(obstacle, 'index'),
  })
  const hash = '0'.repeat(32)
  const object = { path: `/nix/store/${hash}-a`, closure: { digest: sha256('a'), size: 1 } }
  await index.add([object])
  assert.deepEqual(await index.find([hash]), [])
  rmSync(obstacle)
  await index.add([object])
  assert.deepEqual(await index.find([hash]), [object])
})
