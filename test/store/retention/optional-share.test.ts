/** What optional writes may take of a real store, and the check for trees that cannot fit. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { TooLargeError } from '../../../src/store/disk.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { never } from '../support.ts'
import { openStore, pinOf, SIZE } from './store-lab.ts'

test('optional share: it is a tenth of the room, and what is unused', async () => {
  await using lab = await openStore({ quotaBytes: 100 * SIZE })
  const left = [lab.store.optionalShare.leftBytes / SIZE]
  for (const count of [50, 40]) {
    await lab.putMany(count)
    left.push(lab.store.optionalShare.leftBytes / SIZE)
  }
  assert.deepEqual(left, [80, 50, 10])
})

test('optional share: a write waits for others, for a minute at most, and not if it is too large', async () => {
  await using lab = await openStore({ quotaBytes: 100 * SIZE })
  await lab.putMany(90)
  const share = lab.store.optionalShare
  await assert.rejects(share.open().add(11 * SIZE, never), TooLargeError)
  await assert.rejects(share.open(5 * SIZE).add(6 * SIZE, never), TooLargeError)

  const first = share.open()
  await first.add(6 * SIZE, never)
  const [second, third] = [share.open().add(7 * SIZE, never), share.open().add(8 * SIZE, never)]
  assert.equal(share.takenBytes, 6 * SIZE)
  first[Symbol.dispose]()
  await second
  await lab.settled()
  lab.clock.step(60_000)
  await assert.rejects(third, { code: 'MESH0503' })
  assert.equal(share.takenBytes, 7 * SIZE)
})

test('room for a tree: files that do not fit beside the pins evict nothing', async () => {
  await using lab = await openStore({ quotaBytes: 100 * SIZE })
  const stored = await lab.putMany(80)
  for (const ref of stored.slice(0, 50)) lab.store.pins.add(pinOf(ref, 'file'))
  const files = Array.from({ length: 51 }, (_, at) => ({ digest: sha256(`${at}`), size: SIZE }))
  await lab.store.checkRoom([...stored.slice(0, 10), ...files.slice(1)])
  await assert.rejects(lab.store.checkRoom(files), { code: 'MESH0503' })
  assert.equal(lab.countOf(stored), 80)
})
