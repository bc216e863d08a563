/** Tests resumable uploads of large blobs. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { finished } from 'node:stream/promises'
import { test } from 'node:test'
import { Uploads } from '../../src/store/uploads.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { log, StepClock, temporaryDirectory, turnOver } from './support.ts'

const BYTES = randomBytes(3_000_000)
const REF = { digest: sha256(BYTES), size: BYTES.byteLength }
const HOUR_MS = 3600_000

async function* broken(upTo: number): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < upTo; at += 100_000) yield BYTES.subarray(at, Math.min(at + 100_000, upTo))
  throw new Error('the connection broke')
}

async function opened() {
  const place = temporaryDirectory()
  const clock = new StepClock()
  const store = await openFsBlobStore({ clock, log }, { directory: join(place.path, 'store') })
  const uploads = new Uploads({ clock, store })
  return {
    clock,
    store,
    uploads,
    async [Symbol.asyncDispose]() {
      uploads[Symbol.dispose]()
      await store[Symbol.asyncDispose]()
      place[Symbol.dispose]()
    },
  }
}

test('uploads: an interrupted upload resumes at its last offset', async () => {
  await using node = await opened()
  const { uploads, store } = node
  assert.equal(await uploads.resumeAt(REF), 0)
  await assert.rejects(uploads.receive(REF, Readable.from(broken(1_000_000)), 0), /broke/)
  assert.equal(await uploads.resumeAt(REF), 1_000_000)
  const rest = (from: number): Readable => Readable.from([BYTES.subarray(from)])
  await assert.rejects(uploads.receive(REF, rest(5), 5), { code: 'MESH0604' })
  await uploads.receive(REF, rest(1_000_000), 1_000_000)
  assert.deepEqual(await store.read(REF.digest, REF.size), new Uint8Array(BYTES))
  assert.equal(await uploads.resumeAt(REF), 0)
})

test('uploads: a stalled upload can be taken over, but an active upload cannot', async () => {
  await using node = await opened()
  const { uploads, clock, store } = node
  const silent = new Readable({ read() {} })
  const first = uploads.receive(REF, silent, 0)
  silent.push(BYTES.subarray(0, 500_000))
  const moving = uploads.resumeAt(REF)
  silent.push(BYTES.subarray(500_000, 600_000))
  assert.equal(await clock.run(moving), 0)
  // The first sender has now stalled, so a second sender takes over.
  const ended = assert.rejects(first)
  assert.equal(await clock.run(uploads.resumeAt(REF)), 600_000)
  await ended
  await uploads.receive(REF, Readable.from([BYTES]), 0)
  assert.equal(await store.sizeOf(REF.digest), REF.size)
})

test('uploads: a second client waits only until the first one has finished or broken off', async () => {
  await using node = await opened()
  const { uploads } = node
  const lost = assert.rejects(uploads.receive(REF, Readable.from(broken(200_000)), 0), /broke/)
  assert.equal(await uploads.resumeAt(REF), 200_000)
  await lost
  const rest = uploads.receive(REF, Readable.from([BYTES.subarray(200_000)]), 200_000)
  assert.equal(await uploads.resumeAt(REF), 0)
  await rest
})

test('uploads: the body of a blob that is already stored is drained, so its connection stays usable', async () => {
  await using node = await opened()
  await node.store.put(BYTES, REF)
  const body = Readable.from([0, 1, 2].map((at) => BYTES.subarray(at * 1e6, (at + 1) * 1e6)))
  await Promise.all([node.uploads.receive(REF, body, 0), finished(body)])
})

test('uploads: an abandoned upload expires', async () => {
  await using node = await opened()
  const { uploads, clock } = node
  await assert.rejects(uploads.receive(REF, Readable.from(broken(200_000)), 0), /broke/)
  clock.step(HOUR_MS)
  while ((await uploads.resumeAt(REF)) > 0) await turnOver()
})
