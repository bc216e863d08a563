/** A job with more than 64 outputs is refused unless all nodes are known to take it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { wideJobCheckOf } from '../../../src/nix/paths/wide-jobs.ts'
import { SILENT_RELAY_NOTE } from '../../../src/wire/api/api.ts'
import { WIDE_JOBS_PROTOCOL } from '../../../src/wire/work/work-messages.ts'

test('wide jobs: a relay that does not answer may hide an older worker', async () => {
  const refusalWith = async (note: string): Promise<string | undefined> => {
    const versions = { mesh: '0.8.0', protocols: [WIDE_JOBS_PROTOCOL] }
    const check = wideJobCheckOf(async () => [{ name: 'site', state: 'ready', note, versions }])
    return (await check('a.drv', 65))?.message
  }
  assert.equal(await refusalWith(''), undefined)
  assert.equal(
    await refusalWith(SILENT_RELAY_NOTE),
    'a.drv has 65 outputs, and more than 64 need mesh 0.8 on all nodes: their versions are unknown (site did not answer in time)',
  )
})
