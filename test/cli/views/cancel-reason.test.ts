/** `mesh why` of a cancelled job says who cancelled it, or which failure did. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { cancelReason } from '../../../src/cli/views/cancel-reason.ts'
import type { Failure } from '../../../src/wire/api/api.ts'
import type { AuditEntry } from '../../../src/wire/trust/audit-entries.ts'

const at = '2026-12-01T10:00:00.000Z'
const request = { id: 'r-1', failures: [], endedAt: at }
const deed: AuditEntry = { at, by: 'ann', did: 'cancel', to: 'r-1', note: '' }
const failure: Failure = {
  job: 'j-2',
  name: 'lib',
  code: 'MESH0401',
  message: 'exit 1',
  node: 'ci-a',
  logTail: '',
}

for (const [what, reason, expected] of [
  ['a person', cancelReason('j-1', request, [deed]), /^r-1 was cancelled by ann at 2026-12-01 /],
  [
    'of the job',
    cancelReason('j-1', request, [{ ...deed, to: 'j-1' }]),
    /^j-1 was cancelled by ann/,
  ],
  ['refused', cancelReason('j-1', request, [{ ...deed, denied: 'no' }]), /^r-1 was cancelled at /],
  [
    'a failure',
    cancelReason('j-1', { ...request, failures: [failure] }, []),
    /^lib failed.* mesh logs j-2/,
  ],
] as const)
  test(`cancel-reason: the cause of a cancellation is explained (${what})`, () =>
    assert.match(reason, expected))

test('why: a cancelled job of a finished request does not report the request as cancelled', () => {
  assert.equal(
    cancelReason('j-1', { ...request, endedAt: null, state: 'done' }, []),
    'r-1 ended without a result of this job',
  )
})
