/** Requests that are queued until the coordinator is reachable. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openOutbox, OUTBOX_MAX } from '../../../../src/node/coordinator/uplink/outbox.ts'
import { derivation, requestWire } from '../../../scheduler/samples.ts'
import { temporaryDirectory } from '../../../store/support.ts'

const request = (user: string, derivations = [derivation('a')]) =>
  requestWire('r', derivations, { user })

test('outbox: a queued request survives a restart, and a different one with its ID is rejected', async () => {
  using place = temporaryDirectory()
  {
    await using outbox = await openOutbox({ directory: place.path })
    await outbox.put(request('ann'))
  }
  await using outbox = await openOutbox({ directory: place.path })
  await outbox.put({ ...request('ann'), proof: new Uint8Array(3) })
  for (const other of [request('ben'), request('ann', [derivation('b')])])
    await assert.rejects(outbox.put(other), { code: 'MESH0604' })
  assert.deepEqual(
    [...outbox.waiting.values()].map(({ user, proof }) => [user, proof?.length]),
    [['ann', 3]],
  )
})

test('outbox: concurrent puts are checked for conflicts and against the limit before they are written', async () => {
  using place = temporaryDirectory()
  await using outbox = await openOutbox({ directory: place.path })
  const both = await Promise.allSettled([outbox.put(request('ann')), outbox.put(request('ben'))])
  assert.deepEqual(
    both.map((put) => (put.status === 'rejected' ? put.reason.code : put.status)),
    ['fulfilled', 'MESH0604'],
  )
  const more = Array.from({ length: OUTBOX_MAX + 5 }, (_, at) =>
    outbox.put(requestWire(`r${at}`, [derivation('a')])),
  )
  const refused = (await Promise.allSettled(more)).flatMap((put) =>
    put.status === 'rejected' ? put.reason.code : [],
  )
  assert.deepEqual(
    refused,
    Array.from({ length: 6 }, () => 'MESH0303'),
  )
  assert.equal(outbox.waiting.size, OUTBOX_MAX)
})

test('outbox: a request that is removed while it is being written does not stay queued', async () => {
  using place = temporaryDirectory()
  {
    await using outbox = await openOutbox({ directory: place.path })
    outbox.reserve(request('ann'))
    assert.throws(() => outbox.reserve(request('ben')), { code: 'MESH0604' })
    const written = outbox.put(request('ann'))
    await outbox.remove(request('ann').id)
    await written
    assert.equal(outbox.waiting.size, 0)
    outbox.reserve(request('ben'))
  }
  await using outbox = await openOutbox({ directory: place.path })
  assert.equal(outbox.waiting.size, 0)
})

test('outbox: a request that cannot be written holds no sources', async () => {
  using place = temporaryDirectory()
  let holdCount = 0
  const outbox = await openOutbox({
    directory: place.path,
    hold: () => (holdCount++, { [Symbol.dispose]: () => void holdCount-- }),
  })
  await outbox.put(requestWire('written', [derivation('a')]))
  await outbox[Symbol.asyncDispose]()
  await assert.rejects(outbox.put(request('ann')))
  assert.equal(holdCount, 1)
})
