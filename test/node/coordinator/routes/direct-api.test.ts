/** The routes of the coordinator for slots and direct jobs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  sessionUpdateForPart,
  handleSlotReport,
} from '../../../../src/node/coordinator/routes/direct-api.ts'
import { encodeObject } from '../../../../src/wire/codec/cbor.ts'
import { SlotJobs } from '../../../../src/wire/work/slot-leases.ts'
import { sessionId, slotJob } from '../../../scheduler/direct-world.ts'
import { derivation, environment, GIB, peerOf, requestWire } from '../../../scheduler/samples.ts'
import { Bench } from '../../owner-bench.ts'
import type { SchedulerDriver } from '../../../../src/node/coordinator/driver/driver.ts'
import { streamJobResults } from '../../../../src/node/coordinator/driver/result-feed.ts'
import { systemClock } from '../../../../src/base/clock.ts'

function attachWorker(driver: SchedulerDriver, peerId: string): void {
  driver.attach(
    { peerId, name: 'w', roles: ['worker'], addresses: [], http: null },
    { mesh: '0', protocols: [] },
    '1',
    { requestDesired() {} },
  )
  driver.sync(peerId, {
    type: 'sync',
    seq: 1,
    ackSeq: 0,
    state: 'ready',
    note: '',
    environments: [environment()],
    capacity: { cpus: 1, memoryBytes: GIB, diskBytes: GIB },
    running: [],
    finished: [],
  })
}

test("the response to a session's first part includes a slot, and only that slot's worker may report its jobs", async () => {
  await using bench = await Bench.open()
  const driver = bench.owner
  const [peerId, other] = [peerOf('w'), peerOf('other')]
  attachWorker(driver, peerId)
  const job = derivation('a')
  const part = { ...requestWire('part', [job], { partOf: 'build' }), session: sessionId('build') }
  const request = await driver.submit(part)
  assert(request !== undefined)
  const update = await sessionUpdateForPart(driver, request, part)
  assert.deepEqual(update?.cleared, ['a'])
  const slot = driver.scheduler.state.attempts.get(update.pools?.[0]?.slots[0] ?? '')
  assert(slot !== undefined)

  const jobs = Buffer.from(encodeObject(SlotJobs, [slotJob(slot, job, 'running')])).toString(
    'base64',
  )
  const credits: number[] = []
  const send = (holder: string, node: string) => {
    const principal = { user: 'node', holder, roles: [], tags: [] }
    return handleSlotReport(
      driver,
      { node, jobs },
      { verb: 'POST', path: '', body: '', principal, hops: 0, via: holder },
      { selfId: '', onWork: (_, count) => credits.push(count) },
    )
  }
  await assert.rejects(send(other, peerId), { code: 'MESH0603' })
  await assert.rejects(send(other, other), { code: 'MESH0603' })
  await send(peerId, peerId)
  assert.deepEqual(await send(peerId, peerId), { againMs: 1_000, cancel: [] })
  assert.deepEqual([request.steps.get('a')?.job?.phase, credits], ['leased', [1]])
})

test('a new event stream replays every result of a long build, even after its older finished jobs were archived', async () => {
  await using bench = await Bench.open()
  const driver = bench.owner
  const { state } = driver.scheduler
  const peerId = peerOf('w')
  attachWorker(driver, peerId)
  const jobs = Array.from({ length: 1_100 }, (_, at) => derivation(`n${at}`))
  const part = {
    ...requestWire('part', jobs, { partOf: 'build' }),
    session: sessionId('build'),
    sessionJobs: 1,
  }
  const request = await driver.submit(part)
  assert(request?.inParts !== undefined)
  await driver.until(request, 60_000, () => state.attempts.size > 0)
  const [slot = assert.fail()] = state.attempts.values()
  await driver.applyDurably({
    type: 'slot-report',
    peerId,
    jobs: jobs.map((job) => slotJob(slot, job, 'built')),
  })
  await driver.applyDurably({ type: 'cancel', request: request.wire.id })
  const deps = { driver, clock: systemClock(), ownerName: 'root', turn: () => Promise.resolve() }
  const events = await Array.fromAsync(
    streamJobResults(deps, request, request.inParts, new AbortController().signal),
  )
  const results = events.flat().flatMap((event) => (event.type === 'results' ? event.results : []))
  assert.deepEqual(
    results.map(({ name, node }) => [name, node]),
    jobs.map(({ name }) => [name, 'w']),
  )
  assert.equal([...state.steps.loaded()].length, 1_100 - 128)
})
