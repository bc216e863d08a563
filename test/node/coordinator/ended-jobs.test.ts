/** A node is credited for the jobs that it finishes: once each, and only if they were leased to it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { FinishedAttempt, SyncMessage } from '../../../src/wire/work/work-messages.ts'
import { derivation, peerOf } from '../../scheduler/samples.ts'
import { Bench } from '../owner-bench.ts'

const failed = (attempt: string): FinishedAttempt => ({
  attempt,
  outcome: { kind: 'failed', code: 'MESH0401', message: '', exitCode: 1, log: null, logTail: '' },
  usage: null,
  phases: {},
  bytes: { peer: 0, mirror: 0, local: 0 },
})

const saying = (...finished: readonly FinishedAttempt[]): SyncMessage => ({
  type: 'sync',
  seq: 1,
  ackSeq: 0,
  state: 'ready',
  note: '',
  environments: [],
  capacity: { cpus: 1, memoryBytes: 1, diskBytes: 1 },
  running: [],
  finished: [...finished],
})

test("coordinator: a finished job is counted only at its worker's first report", async () => {
  await using bench = await Bench.open()
  const { owner } = bench
  bench.node('ci-1')
  bench.node('ci-2')
  await bench.submit('r', [derivation('a', { cpus: 4 })])
  const [attempt = ''] = owner.scheduler.state.attempts.keys()
  const runner = owner.scheduler.state.attempts.get(attempt)?.node.name ?? ''
  const idle = runner === 'ci-1' ? 'ci-2' : 'ci-1'
  const message = saying(failed(attempt), failed('a-made0up'))
  assert.equal(owner.endedBy(peerOf(idle), message), 0)
  assert.equal(owner.endedBy(peerOf(runner), message), 1)
  const returned = { ...failed(attempt), outcome: { kind: 'returned' as const, message: '' } }
  assert.equal(owner.endedBy(peerOf(runner), saying(returned)), 0)
  bench.tell(runner, [failed(attempt)])
  assert.equal(owner.endedBy(peerOf(runner), message), 0)
})
