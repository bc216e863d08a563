/** A holder whose check of a blob hangs sends keep-alives. No transport waits for it forever. */
import assert from 'node:assert/strict'
import { openSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { sleep } from '../../src/base/clock.ts'
import { collectBytes } from '../../src/io/async/collect-bytes.ts'
import { ChunkReceiver } from '../../src/store/bulk/chunk-receiver.ts'
import { FileReader } from '../../src/store/fs/file-reader.ts'
import { openHttpSource } from '../../src/store/http-source.ts'
import { bytesOf, refOf } from '../contract/blob-store.ts'
import { until } from './chunk-support.ts'
import { serve } from './serve.ts'
import { never, StepClock, temporaryDirectory } from './support.ts'
import { bytesIn, SwarmMesh } from './swarm-mesh.ts'

const BLOB = bytesOf(9 * 1024 * 1024, 1)
const REF = refOf(BLOB)
const hangs = <T>(): Promise<T> => new Promise(() => undefined)

test('keep-alives: a download leaves a bulk connection that sends nothing else', async () => {
  await using mesh = new SwarmMesh()
  const origin = await mesh.add('origin', { bulk: 'reachable' })
  const reader = await mesh.add('reader', { bulk: 'reachable' })
  await origin.store.put(BLOB)
  // A transfer waits only a second for the connection, which a busy machine exceeds.
  const link = await origin.peer(reader).link(never)
  await until(async () => (await link.bulk()) !== undefined)
  let askCount = 0
  origin.swarms.fileOf = () => {
    askCount += 1
    return hangs()
  }
  await reader.fetcher.fetch(REF, { hints: origin.hints(reader), signal: never })
  assert(askCount > 0)
  assert.deepEqual(refOf(await bytesIn(reader, REF)), REF)
})

test('keep-alives: a download over libp2p fails if its only holder reads a byte a second', async () => {
  await using mesh = new SwarmMesh()
  const clock = new StepClock()
  const [origin, reader] = [
    await mesh.add('origin', { clock }),
    await mesh.add('reader', { clock }),
  ]
  await origin.store.put(BLOB)
  origin.store.open = async (_, { offsetBytes = 0 } = {}) => ({
    sizeBytes: REF.size,
    async *[Symbol.asyncIterator]() {
      for (let at = offsetBytes; ; at++) {
        await sleep(clock, 1_000)
        yield BLOB.subarray(at, at + 1)
      }
    },
    [Symbol.asyncDispose]: async () => undefined,
  })
  const fetched = reader.fetcher.fetch(REF, { hints: origin.hints(reader), signal: never })
  await assert.rejects(clock.run(Promise.race([fetched, sleep(clock, 600_000)]), 250), {
    code: 'MESH0501',
  })
})

test('keep-alives: a response over HTTP that has a byte a second counts as stalled', async (t) => {
  const clock = new StepClock()
  let send: (() => void) | undefined
  const url = await serve(t, (_, response) => {
    send = () => void response.write('x')
    send()
  })
  await using source = openHttpSource({ clock }, { url, kind: 'mirror' })
  const read = async (): Promise<void> => {
    for await (const _ of (await source.fetch(REF, { offsetBytes: 0, signal: never })) ?? []) {
      if (clock.nowMs() > 600_000) return
      clock.step(1_000)
      send?.()
    }
  }
  await assert.rejects(read(), { reason: 'stalled', message: /only keep-alives/ })
})

test('keep-alives: a store stops sending them when its check does not end', async () => {
  using directory = temporaryDirectory()
  const [clock, path] = [new StepClock(), join(directory.path, 'blob')]
  writeFileSync(path, BLOB)
  const held = { clock, proof: hangs<boolean>() }
  const reader = new FileReader(openSync(path, 'r'), { path, sizeBytes: REF.size, range: {}, held })
  const read = Promise.race([collectBytes(reader, Infinity), sleep(clock, 600_000)])
  await assert.rejects(clock.run(read, 1_000), { code: 'MESH0505' })
})

test('keep-alives: data is progress for the bulk requests behind it, and not for one that the peer skips', () => {
  const advancing: number[] = []
  const receiver = new ChunkReceiver((event) => {
    if (event.type === 'progress' && event.isAdvancing) advancing.push(event.request)
  })
  const { digest } = REF
  for (const request of [1, 2, 3])
    receiver.add(request, { digest, chunks: [{ digest, offset: 0, length: 100 }], file: -1 })
  const report = (receiving?: number): number[] => {
    receiver.reportAll(receiving)
    return advancing.splice(0)
  }
  receiver.take(2, Buffer.alloc(10))
  assert.deepEqual([report(), report(), report(2)], [[2, 3], [], [2, 3]])
  receiver.take(1, Buffer.alloc(0))
  assert.deepEqual(report(), [])
})
