/** Both ends of a job stream, and a client's offers of inputs. */
import assert from 'node:assert/strict'
import { Attempt } from '../../../src/worker/attempt/attempt.ts'
import { slotLeaseOf } from '../../../src/worker/slots/job-lease.ts'
import { LeasedSlots } from '../../../src/worker/slots/leased-slots.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { serveDirectJobs } from '../../../src/node/direct/job-server.ts'
import { MessageStream } from '../../../src/formats/message-stream.ts'
import { OfferedBlobs } from '../../../src/node/blobs/offered-blobs.ts'
import { WorkerLink } from '../../../src/jobs/stream/worker-link.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { decodeAction } from '../../../src/wire/jobs/action.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { jobKey } from '../../../src/wire/jobs/derivation.ts'
import { DirectJobOutcome } from '../../../src/wire/api/direct-jobs.ts'
import {
  SlotHolderMessage,
  WorkerMessage,
  WorkerResponse,
} from '../../../src/wire/work/job-messages.ts'
import { signResult } from '../../../src/wire/jobs/result.ts'
import { OfferMessage } from '../../../src/wire/blobs/offers.ts'
import type { Lease } from '../../../src/wire/work/work-messages.ts'
import { CALLER, job, slotLease } from '../../node/direct/samples.ts'
import { hello } from '../../node/hosts.ts'
import type { Dice } from '../../sim/dice.ts'
import { log, never, StepClock, turnOver } from '../../store/support.ts'
import { memoryChannels } from '../../support/memory-channel.ts'
import { BUILDER, OWNER, RESULT } from '../../wire/samples.ts'
import { hostileBytes, mustEnd } from '../hostile.ts'
import { cbor, machine, type Machine } from '../target.ts'

const JOB = job('a')
const { record } = hello(OWNER.peerId, 'laptop')
const result = signResult({ ...RESULT, jobKey: jobKey(JOB.resolved) }, BUILDER)
const blobs = [new Uint8Array(2_000)]
const IDS = [0, 1, 2]
const CALLS = IDS.flatMap((id): SlotHolderMessage[] => [
  { type: 'job', id, ...CALLER, derivation: JOB.derivation, blobs, record },
  id === 0 ? { type: 'release', id, ...CALLER } : { type: 'cancel', id },
]).map((message) => encodeObject(SlotHolderMessage, message))
const ANSWERS = IDS.flatMap((id): WorkerResponse[] => [
  { type: 'built', id, result, startedAtWall: 1, phases: {}, blobs, omitted: [RESULT.log] },
  { type: id === 0 ? 'bounced' : 'reported', id },
]).map((message) => encodeObject(WorkerResponse, message))
const OFFERS = [
  encodeObject(OfferMessage, {
    type: 'offer',
    digests: [RESULT.log.digest],
    replacesEarlier: true,
  }),
  encodeObject(OfferMessage, { type: 'done', id: 0 }),
]

/** Sends messages, some of them in frames of a wrong kind, and closes the channel. */
async function sendAll(
  dice: Dice,
  clock: StepClock,
  channel: FrameChannel,
  next: () => Uint8Array,
): Promise<void> {
  const stream = new MessageStream({ clock, log, channel, isBusy: () => false })
  for (let left = dice.between(1, 12); left > 0; left--) {
    await turnOver()
    if (dice.chance(0.95)) void stream.send(next())
    else
      channel
        .send(Buffer.concat([Uint8Array.of(dice.between(0, 3)), next()]))
        .catch(() => undefined)
    if (dice.chance(0.1)) clock.step(dice.between(0, 8_000))
  }
  await turnOver()
  channel.close()
}

async function playWorker(dice: Dice): Promise<void> {
  const clock = new StepClock()
  const store = openMemoryBlobStore()
  const hasLease = dice.chance(0.8)
  const attemptOf = (lease: Lease): Attempt =>
    new Attempt({ clock, onPhase() {} }, { lease, directory: '' })
  const started: Lease[] = []
  using slots = new LeasedSlots({
    clock,
    log,
    hasUserland: () => true,
    cancel() {},
    send: async () => ({ againMs: 0, cancel: [] }),
    start(lease) {
      started.push(lease)
      const attempt = attemptOf(lease)
      const { id, phases, bytes } = attempt
      return {
        attempt,
        finished: turnOver().then(() => ({
          attempt: id,
          outcome: { kind: 'built', result },
          usage: null,
          phases,
          bytes,
        })),
      }
    },
  })
  const lease = slotLease('a-slot001', 'namespace')
  const holding = slots.hold(
    attemptOf(lease),
    slotLeaseOf(lease, ({ action }) => decodeAction(action)) ?? assert.fail(),
  )
  const [channel, peer] = memoryChannels({ remotePeers: [(hasLease ? OWNER : BUILDER).peerId, ''] })
  const serving = serveDirectJobs(
    { clock, log, store, slots, isRevoked: () => false, onJob() {} },
    channel,
  )
  await sendAll(dice, clock, peer, () =>
    hostileBytes(dice, CALLS, cbor(), (bytes) => decodeObject(SlotHolderMessage, bytes, 'call')),
  )
  await mustEnd('the stream', serving)
  slots.drain()
  // A step of the clock may have timed a report out, which is repeated after a second.
  clock.step(1_000)
  await mustEnd('the slot', holding)
  if (!hasLease) assert.equal(started.length + store.stats().count, 0)
  for (const { action } of started) {
    const { sealed, network, vm } = decodeAction(action)
    assert.deepEqual([sealed, network, vm], [true, false, undefined])
  }
}

async function playHolder(dice: Dice): Promise<void> {
  const clock = new StepClock()
  const store = openMemoryBlobStore()
  const [channel, peer] = memoryChannels({ remotePeers: [BUILDER.peerId, ''] })
  const link = new WorkerLink({ clock, log, self: () => record, onBuilt() {} }, channel)
  const outcomes = Promise.all(IDS.map(() => link.run(JOB, never, store)))
  await sendAll(dice, clock, peer, () =>
    hostileBytes(dice, ANSWERS, cbor(), (bytes) => decodeObject(WorkerMessage, bytes, 'answer')),
  )
  for (const outcome of await mustEnd('the jobs', outcomes)) DirectJobOutcome.parse(outcome)
  await mustEnd('the stream', link.closed)
  assert.deepEqual(clock.pendingMs(), [])
}

async function playOffers(dice: Dice): Promise<void> {
  const clock = new StepClock()
  const store = openMemoryBlobStore()
  const offers = new OfferedBlobs(clock, store)
  const [channel, peer] = memoryChannels()
  const serving = offers
    .serve(channel)
    .catch((error: unknown) => assert(error instanceof MeshError))
  const reads: Promise<unknown>[] = []
  for (let left = dice.between(1, 6); left > 0; left--) {
    peer
      .send(
        hostileBytes(dice, OFFERS, cbor(), (bytes) => decodeObject(OfferMessage, bytes, 'offer')),
      )
      .catch(() => undefined)
    reads.push(offers.over(store).sizeOf(RESULT.log.digest))
    await turnOver()
  }
  clock.step(30_000)
  await mustEnd('the reads', Promise.all(reads))
  peer.close()
  await mustEnd('the channel', serving)
  assert.deepEqual(clock.pendingMs(), [])
}

export const JOBS: readonly Machine[] = [
  machine('job-worker', playWorker, { testIterations: 30 }),
  machine('job-holder', playHolder, { testIterations: 30 }),
  machine('job-offers', playOffers, { testIterations: 30 }),
]
