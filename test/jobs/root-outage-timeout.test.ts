/** The deadline for a root that is lost after it has accepted a request. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { RootOutageTimeout } from '../../src/jobs/root-outage-timeout.ts'
import { ROOT_WAIT_POLICY } from '../../src/gateway/reapi/job-port.ts'
import { ManualClock } from '../node/manual-clock.ts'

const notice = (root: 'lost' | 'back') => ({ type: 'notice', at: '', text: '', root }) as const

test('reapi: the five-minute deadline for a lost root restarts with each outage', () => {
  const clock = new ManualClock()
  const abort = new AbortController()
  using deadline = new RootOutageTimeout(clock, abort, ROOT_WAIT_POLICY)
  deadline.see(notice('lost'))
  clock.step(299_000)
  deadline.see(notice('back'))
  clock.step(600_000)
  deadline.see(notice('lost'))
  clock.step(299_000)
  deadline.see(notice('lost'))
  assert.equal(abort.signal.aborted, false)
  clock.step(2_000)
  assert.match(abort.signal.reason.message, /^MESH0120: the root was not reached for 5 min/)
})
