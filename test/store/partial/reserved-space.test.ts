/** Tests disk space reservations for partial blobs: each counts once, at its full size. */
import assert from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { log, StepClock, temporaryDirectory } from '../support.ts'

const KIB = 1024

test("a partial download's bytes count against the store quota, and are not reserved twice when it resumes", async () => {
  using place = temporaryDirectory()
  await using store = await openFsBlobStore(
    { clock: new StepClock(), log },
    { directory: place.path, quotaBytes: 200 * KIB, floorBytes: 0 },
  )
  const begun = { digest: sha256('begun'), size: 150 * KIB }
  const other = { digest: sha256('other'), size: 100 * KIB }
  {
    using _ = await store.reservePartialBlob(begun)
    await assert.rejects(store.reservePartialBlob(other), { code: 'MESH0503' })
    mkdirSync(join(place.path, 'part'), { recursive: true })
    writeFileSync(join(place.path, 'part', `${begun.digest}.data`), Buffer.alloc(112 * KIB, 1))
  }
  await assert.rejects(store.reservePartialBlob(other), { code: 'MESH0503' })
  using _ = await store.reservePartialBlob(begun)
  const { usedBytes, reservedBytes } = store.space()
  assert.deepEqual([usedBytes, reservedBytes], [112 * KIB, 40 * KIB])
})
