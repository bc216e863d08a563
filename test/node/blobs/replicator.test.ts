/** The replicator's queue, retries and background uploads. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { COPY_BACKLOG_MAX } from '../../../src/node/blobs/copy-backlog.ts'
import { COPIES_QUEUED_MAX, COPIES_RUNNING_MAX } from '../../../src/node/blobs/copy-queue.ts'
import {
  failedCopiesOf,
  MISSING_HERE,
  type FailedCopy,
  type CopyBlobsFunction,
} from '../../../src/node/blobs/copy-routes.ts'
import type { CopyReason } from '../../../src/wire/blobs/copies.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import { fileEntry } from '../../scheduler/samples.ts'
import { never, StepClock, turnOver } from '../../store/support.ts'
import { replicatorOn } from '../../support/replicator.ts'

const [A, B, C] = [fileEntry('a'), fileEntry('b'), fileEntry('c')]

async function pass(clock: StepClock, seconds: number): Promise<void> {
  await turnOver()
  for (let second = 0; second < seconds; second++) {
    clock.step(1_000)
    await turnOver()
  }
}

test('replicator: the highest priority starts first, and the lowest is dropped from a full queue', async () => {
  using replicator = replicatorOn(new StepClock())
  const started: { reason: CopyReason; end: () => void }[] = []
  const copy = (reason: CopyReason): Promise<FailedCopy[]> => {
    const route: CopyBlobsFunction = () =>
      new Promise((resolve) => void started.push({ reason, end: () => resolve([]) }))
    return replicator.copy({ reason, entries: [A], route }, never)
  }
  for (const reason of ['upload', 'output', 'log'] as const) void copy(reason)
  for (let at = 3; at < COPIES_RUNNING_MAX; at++) void copy(at < 32 ? 'request' : 'source')
  const dropped = copy('log')
  for (let at = 1; at < COPIES_QUEUED_MAX; at++) void copy('output')
  void copy('upload')
  assert.match((await dropped)[0]?.problem ?? '', /4096 transfers are queued/)
  assert.equal(replicator.state().waiting, COPIES_RUNNING_MAX + COPIES_QUEUED_MAX)
  started.at(-1)?.end()
  await turnOver()
  assert.deepEqual(
    started.slice(COPIES_RUNNING_MAX).map(({ reason }) => reason),
    ['upload'],
  )
})

test('replicator: hung transfers leave a hand-over all its places, and each other reason one', async () => {
  using replicator = replicatorOn(new StepClock())
  const started: Partial<Record<CopyReason, number>> = {}
  for (const reason of ['request', 'source', 'cache', 'log', 'hand-over'] as const) {
    const route: CopyBlobsFunction = () =>
      new Promise(() => void (started[reason] = (started[reason] ?? 0) + 1))
    for (let at = 0; at < 100; at++) void replicator.copy({ reason, entries: [A], route }, never)
  }
  await turnOver()
  assert.deepEqual(started, { request: 32, source: 16, cache: 1, log: 1, 'hand-over': 8 })
})

test('replicator: ensure retries only failed entries, sooner when a node connects, and returns those still missing', async () => {
  const clock = new StepClock()
  const startMs = clock.nowMs()
  const tries: [number, number][] = []
  using replicator = replicatorOn(clock, async (entries) => {
    tries.push([(clock.nowMs() - startMs) / 1000, entries.length])
    return [
      ...failedCopiesOf(
        entries.filter((entry) => entry === C),
        MISSING_HERE,
      ),
      ...failedCopiesOf([B], { problem: 'full' }),
    ]
  })
  const stop = new AbortController()
  const ensured = replicator.ensure({ reason: 'hand-over', entries: [A, B, C] }, stop.signal)
  await pass(clock, 30)
  assert.deepEqual(replicator.state(), {
    waiting: 1,
    unavailable: 0,
    problems: ['self (hand-over): full'],
  })
  replicator.nodesChanged()
  await pass(clock, 1)
  assert.deepEqual(
    tries.map((one) => one.join(':')),
    ['0:3', '1:1', '5:1', '21:1', '31:1'],
  )
  stop.abort()
  assert.deepEqual(await ensured, [
    ...failedCopiesOf([C], MISSING_HERE),
    ...failedCopiesOf([B], { problem: 'full' }),
  ])
  assert.equal(replicator.state().waiting, 0)
})

test('replicator: background uploads are batched, with a bounded backlog and bounded retries', async () => {
  const clock = new StepClock()
  const batches: (readonly Entry[])[] = []
  using replicator = replicatorOn(clock, async (entries) => {
    batches.push(entries)
    return failedCopiesOf(
      entries.filter((entry) => entry === B),
      { problem: 'full' },
    )
  })
  for (const entry of [A, B, fileEntry('')]) replicator.add('log', [entry])
  await pass(clock, 1_500)
  assert.deepEqual(batches, [[A, B], [B], [B], [B], [B], [B], [B]])
  batches.length = 0
  const many = Array.from({ length: COPY_BACKLOG_MAX + 1 }, (_, at) => fileEntry(String(at)))
  replicator.add('log', many)
  await pass(clock, 1)
  assert.deepEqual(batches.flat(), many.slice(1))
})

test('replicator: background uploads are dropped if there is no store node', async () => {
  const clock = new StepClock()
  using replicator = replicatorOn(clock)
  replicator.add('log', [A])
  await pass(clock, 1)
  assert.deepEqual(replicator.state(), { waiting: 0, unavailable: 0, problems: [] })
})
