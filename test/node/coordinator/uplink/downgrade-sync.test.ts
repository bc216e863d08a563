/** Downgrading sync messages for an older parent. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { downgradeSyncMessage } from '../../../../src/node/coordinator/uplink/downgrade-sync.ts'
import {
  FEATURE_JOB_REFUSAL,
  FEATURE_LEASE_RELAYING,
  FEATURE_VM,
  type SyncMessage,
} from '../../../../src/wire/work/work-messages.ts'
import { environment } from '../../../scheduler/samples.ts'

const told = (outcome: SyncMessage['finished'][number]['outcome']): SyncMessage => ({
  type: 'sync',
  seq: 1,
  ackSeq: 0,
  state: 'ready',
  note: '',
  environments: [],
  capacity: { cpus: 1, memoryBytes: 1, diskBytes: 1 },
  running: [],
  finished: [
    {
      attempt: 'a-222222',
      outcome,
      usage: null,
      phases: {},
      bytes: { peer: 0, mirror: 0, local: 0 },
    },
  ],
})

test('older parent: a refusal is sent as an infrastructure failure', () => {
  const refused = told({ kind: 'refused', scope: 'job', reason: 'no license', forMs: 1_000 })
  assert.deepEqual(downgradeSyncMessage(refused, [FEATURE_LEASE_RELAYING]).finished[0]?.outcome, {
    kind: 'infrastructure',
    code: 'MESH0505',
    message: 'refused: no license',
  })
  assert.equal(
    downgradeSyncMessage(refused, [FEATURE_LEASE_RELAYING, FEATURE_JOB_REFUSAL]),
    refused,
  )
  const returned = told({ kind: 'returned', message: 'no room' })
  assert.equal(downgradeSyncMessage(returned, []).finished[0]?.outcome.kind, 'infrastructure')
  const cancelled = told({ kind: 'cancelled' })
  assert.deepEqual(downgradeSyncMessage(cancelled, []), cancelled)
})

test('sync messages to a parent without VM support omit VM environments and their capacity offers', () => {
  const plain = environment()
  const guests = { ...environment(), vm: { isAccelerated: true } }
  const offer = { class: 'a', count: 1, speed: 1, freeInMs: 0 }
  const offers = [0, 1].map((at) => ({ ...offer, environment: at }))
  const message: SyncMessage = {
    ...told({ kind: 'cancelled' }),
    environments: [guests, plain],
    bundle: { slots: 1, cpus: { total: 1, busy: 0 }, offers },
  }
  const { environments, bundle } = downgradeSyncMessage(message, [
    FEATURE_LEASE_RELAYING,
    FEATURE_JOB_REFUSAL,
  ])
  assert.deepEqual([environments, bundle?.offers], [[plain], [{ ...offer, environment: 0 }]])
  assert.equal(
    downgradeSyncMessage(message, [FEATURE_LEASE_RELAYING, FEATURE_JOB_REFUSAL, FEATURE_VM]),
    message,
  )
})
