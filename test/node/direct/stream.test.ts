/** The job stream: the blobs that it carries, faulty workers, and the route through a store node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { InlineBlobs, SentBlobTracker } from '../../../src/jobs/stream/inline-blobs.ts'
import { outcomeFromWorkerResponse } from '../../../src/jobs/stream/outcomes.ts'
import { acceptTunnel, openTunnel } from '../../../src/node/direct/tunnel.ts'
import { WorkerLink } from '../../../src/jobs/stream/worker-link.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { COMPILE_SCRIPT_NAME } from '../../../src/wire/jobs/compile-action.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { WorkerResponse } from '../../../src/wire/work/job-messages.ts'
import { signResult } from '../../../src/wire/jobs/result.ts'
import { encodeTree, type Entry } from '../../../src/wire/core/tree.ts'
import { log, never, turnOver } from '../../store/support.ts'
import { memoryChannels } from '../../support/memory-channel.ts'
import { BUILDER, OWNER, RESULT, signerOf } from '../../wire/samples.ts'
import { hello } from '../hosts.ts'
import { ManualClock } from '../manual-clock.ts'
import { job } from './samples.ts'
import { signRecord } from '../../../src/wire/trust/peer-record.ts'
import { tlsIdentityOf } from '../../support/tls-identity.ts'

test('a compile job sends new trees and sources inline, but no system headers and no blob twice', async () => {
  const store = openMemoryBlobStore()
  const file = async (text: string): Promise<Entry> => ({
    kind: 'file',
    ...(await store.put(Buffer.from(text))),
    executable: false,
  })
  const dir = async (entries: Record<string, Entry>): Promise<Entry> => {
    const listing = Object.entries(entries).map(([name, entry]) => ({ name, entry }))
    return { kind: 'dir', ...(await store.put(encodeTree(listing))) }
  }
  const system = await dir({ usr: await dir({ 'stdio.h': await file('#system') }) })
  const sentBlobs = new SentBlobTracker()
  const carried = async (source: string): Promise<string[]> => {
    const files = {
      'a.c': await file(source),
      'a.h': await file('#own'),
      'large.h': await file('#'.repeat(2 ** 21)),
    }
    const image = [await dir({ usr: await dir(files) }), system]
    const inlineBlobs = new InlineBlobs(store, sentBlobs)
    await inlineBlobs.addInputs({
      ...job('a').resolved,
      builder: '/bin/sh',
      args: ['-c', '', COMPILE_SCRIPT_NAME],
      image,
    })
    return inlineBlobs.blobs.map(
      (bytes) => /^#\w*/.exec(Buffer.from(bytes).toString())?.[0] ?? 'listing',
    )
  }
  assert.deepEqual(await carried('#one'), [
    'listing',
    'listing',
    '#one',
    '#own',
    'listing',
    'listing',
  ])
  assert.deepEqual(await carried('#two'), ['listing', 'listing', '#two'])
  assert.deepEqual(await carried('#one'), [])
})

test('an idle connection to a worker stays open, and a worker that is silent during a job counts as lost after 7 s', async () => {
  const clock = new ManualClock()
  const { record } = hello(OWNER.peerId, 'laptop')
  const store = openMemoryBlobStore()
  const link = new WorkerLink({ clock, log, self: () => record, onBuilt() {} }, memoryChannels()[0])
  clock.step(600_000)
  await turnOver()
  const outcome = link.run(job('a'), never, store)
  await turnOver()
  clock.step(7_000)
  assert.deepEqual(await outcome, { kind: 'lost', mayHaveStarted: true })
  assert.deepEqual(clock.pendingMs(), [])
})

test('the result of another job or another node is refused', () => {
  const result = signResult(RESULT, BUILDER)
  const answer: WorkerResponse = {
    type: 'built',
    id: 0,
    result,
    startedAtWall: 0,
    phases: {},
    blobs: [],
    omitted: [],
  }
  const asked = { name: 'a', key: RESULT.jobKey, worker: BUILDER.peerId }
  assert.equal(outcomeFromWorkerResponse(answer, asked).kind, 'built')
  assert.throws(() => outcomeFromWorkerResponse(answer, { ...asked, key: sha256('other') }), {
    code: 'MESH0210',
  })
  assert.throws(() => outcomeFromWorkerResponse(answer, { ...asked, worker: OWNER.peerId }), {
    code: 'MESH0210',
  })
})

async function endOf(name: string) {
  const [signer, tls] = [signerOf(name), await tlsIdentityOf(name)]
  return {
    tls,
    record: signRecord({ ...hello(signer.peerId, name).record, tls: tls.digest }, 1, signer),
  }
}

test('a tunnel authenticates both ends, encrypts its frames, and closes on a replayed frame', async () => {
  const [laptop, w1, other] = await Promise.all([endOf('laptop'), endOf('w1'), endOf('other')])
  const [near, far] = memoryChannels()
  const passed: Uint8Array[] = []
  const recorded: FrameChannel = {
    remotePeer: 'store',
    closed: near.closed,
    close: () => near.close(),
    receive: () => near.receive(),
    send(frame) {
      passed.push(frame)
      return near.send(frame)
    },
  }
  const [holder, worker] = await Promise.all([
    openTunnel(recorded, laptop, w1.record),
    acceptTunnel(far, w1.tls),
  ])
  assert.deepEqual([holder.remotePeer, worker.remotePeer], [w1.record.peerId, laptop.record.peerId])
  await holder.send(Buffer.from('int main'))
  assert.deepEqual(await worker.receive(), Buffer.from('int main'))
  const frame = passed.at(-1)
  assert(frame && !Buffer.concat(passed).includes('int main'))
  await near.send(frame)
  assert.equal(await worker.receive(), undefined)

  const [again, sameWorker] = memoryChannels()
  await Promise.all(passed.map((each) => again.send(each)))
  await assert.rejects(acceptTunnel(sameWorker, w1.tls), { code: 'MESH0120' })
  for (const [from, to] of [
    [laptop, other],
    [{ ...laptop, tls: other.tls }, w1],
    [{ ...other, record: { ...laptop.record, tls: other.tls.digest } }, w1],
  ] as const) {
    const [first, second] = memoryChannels()
    await assert.rejects(
      Promise.all([openTunnel(first, from, w1.record), acceptTunnel(second, to.tls)]),
      { code: 'MESH0123' },
    )
    first.close()
  }
})
