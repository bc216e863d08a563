/** When a worker syncs with its parent: soon for outcomes and capacity, later for progress. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { UplinkSession } from '../../../../src/node/coordinator/uplink/uplink-session.ts'
import { Scheduler } from '../../../../src/scheduler/scheduler.ts'
import type { FinishedAttempt, SyncMessage } from '../../../../src/wire/work/work-messages.ts'

const outcomeOf = (attempt: string): FinishedAttempt => ({
  attempt,
  outcome: { kind: 'cancelled' },
  usage: null,
  phases: {},
  bytes: { local: 0, peer: 0, mirror: 0 },
})

/** Returns a worker session that last synced at time 0. */
function machine(leasesAhead: number) {
  const now: SyncMessage = {
    type: 'sync',
    seq: 0,
    ackSeq: 0,
    state: 'ready',
    note: '',
    environments: [],
    capacity: { cpus: 1, memoryBytes: 1, diskBytes: 1 },
    running: [],
    finished: [],
  }
  const scheduler = new Scheduler({ selfId: 'self', providersOf: () => [], hasParents: true })
  Object.defineProperties(scheduler, {
    syncUp: { value: () => now },
    leasesAhead: { value: Array.from({ length: leasesAhead }) },
  })
  const session = new UplinkSession(scheduler, 'self', 'parent')
  assert(session.waitMs(0) <= 0)
  assert(session.sync(0))
  return { now, session }
}

for (const [leasesAhead, progressMs, outcomeMs] of [
  [0, 100, 0],
  [1, 1_000, 100],
  [7, 1_000, 100],
  [8, 1_000, 200],
] as const) {
  test(`with ${leasesAhead} leases queued, a worker reports progress after ${progressMs} ms or with its next job result`, () => {
    const { now, session } = machine(leasesAhead)
    assert.equal(session.waitMs(5), Infinity)
    now.running = [{ attempt: 'a', phase: 'leased', phases: {} }]
    assert.equal(session.waitMs(10), progressMs)
    now.running = [{ attempt: 'a', phase: 'building', phases: {} }]
    assert.equal(session.waitMs(30), progressMs - 20, 'further progress does not put it off')
    now.finished = [outcomeOf('b')]
    assert.equal(session.waitMs(40), outcomeMs - 40)
    assert.equal(session.sync(100)?.running[0]?.phase, 'building')
    assert.equal(session.waitMs(110), Infinity, 'the outcome is under way')
    session.beat()
    assert(session.waitMs(4_000) <= 0)
    assert.equal(session.sync(4_000)?.finished.length, 1, 'a heartbeat repeats it')
  })

  test(`with ${leasesAhead} leases queued, a worker reports capacity and state changes as promptly as job results`, () => {
    for (const change of [{ state: 'draining' }, { capacity: { cpus: 0 } }]) {
      const { now, session } = machine(leasesAhead)
      Object.assign(now, change)
      assert.equal(session.waitMs(10), outcomeMs - 10)
    }
  })
}
