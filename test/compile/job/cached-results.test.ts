/** Which results of the local cache survive a revocation or withdrawal in the mesh. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  cacheResult,
  findResult,
  LOCAL_RESULT_STAMP,
} from '../../../src/compile/job/cached-results.ts'
import { LocalCache } from '../../../src/compile/job/local-cache.ts'
import { encodeResult } from '../../../src/compile/job/result.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { random, StepClock, temporaryDirectory } from '../../store/support.ts'

test("cached results: a worker's result is a hit only under its own stamp, and a local one always", async () => {
  using place = temporaryDirectory()
  const cache = new LocalCache(
    { clock: new StepClock(), random },
    { directory: place.path, bytesMax: 2 ** 50 },
  )
  const none = Buffer.alloc(0)
  const files = new Map([['a.o', Buffer.from('an object')]])
  const bytes = encodeResult({ stdout: none, stderr: none, trace: none, files })
  const [remote, local] = [sha256('remote'), sha256('local')]
  cacheResult(cache, remote, bytes, { stamp: 'before' })
  cacheResult(cache, local, bytes, { stamp: LOCAL_RESULT_STAMP })
  for (const stamp of ['before', 'after', undefined]) {
    const current = async () => stamp
    assert.deepEqual(
      (await findResult(cache, remote, current))?.files,
      stamp === 'before' ? files : undefined,
      String(stamp),
    )
    assert.deepEqual((await findResult(cache, local, current))?.files, files, String(stamp))
  }
})
