/** Tests a bucket's quota, and that garbage collection is safe alongside concurrent writers. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { hasCode } from '../../../src/base/errors.ts'
import { usedBytesOf } from '../../../src/store/bucket/collect-plan.ts'
import { sha256, type BlobRef } from '../../../src/wire/core/digest.ts'
import { never } from '../support.ts'
import { memoryObjects, openNode, type BucketNode } from './memory-objects.ts'

const QUOTA = 10_000
const blob = (): Buffer => randomBytes(1_000)

async function fill(node: BucketNode, count: number): Promise<void> {
  for (let at = 0; at < count; at++) await node.save(blob())
}

test('collector: evicts the oldest results, and keeps pins and results in use', async () => {
  await using node = await openNode(memoryObjects(new Map()), QUOTA)
  const [pinned, used] = [await node.pin(blob()), blob()]
  const [unused] = await node.save(blob())
  for (let round = 0; round < 20; round++) {
    await node.save(used, blob())
    assert(usedBytesOf(node.view) <= QUOTA)
    assert.deepEqual(await node.read({ digest: sha256(used), size: 1_000 }), used)
  }
  assert.notEqual(await node.read(pinned), undefined)
  assert.equal(unused && (await node.read(unused)), undefined)
})

test('collector: a pin or file that can never fit evicts nothing', async () => {
  const all = new Map<string, Buffer>()
  await using node = await openNode(memoryObjects(all), QUOTA)
  await fill(node, 3)
  const before = [...all.keys()]
  await assert.rejects(node.pin(randomBytes(QUOTA + 1)), /no room for .* raise --bucket-quota/)
  await node.save(randomBytes(QUOTA - 1_000))
  assert.deepEqual([[...all.keys()], node.writer.tooLarge?.sizeBytes], [before, QUOTA - 1_000])
})

test('collector: a blob that is pinned while its pack is being deleted moves to another pack', async () => {
  const all = new Map<string, Buffer>()
  const bytes = blob()
  await using writer = await openNode(memoryObjects(all), 10 * QUOTA)
  const ref = await writer.pin(bytes)
  for (const key of all.keys()) if (key.startsWith('holds/')) all.delete(key)
  let pinning: Promise<unknown> | undefined
  const paused = memoryObjects(all, async (operation) => {
    if (operation === 'delete') await (pinning ??= writer.pin(bytes))
  })
  await using collector = await openNode(paused, QUOTA)
  await fill(collector, 12)
  assert.notEqual(pinning, undefined)
  await using fresh = await openNode(memoryObjects(all), QUOTA)
  assert.deepEqual(await fresh.read(ref), bytes)
})

test('bucket GC: pinned blobs are kept even if the object that records their pin is corrupt', async () => {
  const all = new Map<string, Buffer>()
  await using writer = await openNode(memoryObjects(all), QUOTA)
  const ref = await writer.pin(blob())
  for (const [key, bytes] of all) if (key.startsWith('holds/')) bytes.fill(0, 50)
  await using collector = await openNode(memoryObjects(all), QUOTA)
  await fill(collector, 20)
  assert.notEqual(await collector.read(ref), undefined)
})

test('collector: no pin is lost while three nodes write, collect and fail at random', async () => {
  for (let seed = 0; seed < 4; seed++) {
    const all = new Map<string, Buffer>()
    let count = 0
    const draw = (below: number): number =>
      Number.parseInt(sha256(`${seed} ${count++}`).slice(0, 6), 16) % below
    let mayFail = false
    const objects = memoryObjects(all, async (operation) => {
      for (let turns = draw(10) === 0 ? 200 : draw(3); turns > 0; turns--) await nextTurn()
      if (mayFail && operation !== 'list' && draw(25) === 0) throw new Error('killed')
    })
    const nodes = await Promise.all([1, 2, 3].map(() => openNode(objects, QUOTA)))
    mayFail = true
    const shared = [blob(), blob(), blob(), blob()]
    const pins = new Map<string, BlobRef>()
    const lost: string[] = []
    const run = async (node: BucketNode, own: Buffer): Promise<void> => {
      for (let step = 0; step < 15; step++)
        try {
          await node.save(blob(), shared[draw(4)] ?? own)
          if (draw(2) === 0) continue
          // Unpinning makes the oldest pack collectable just before the next pin needs it again.
          pins.delete(sha256(own))
          for (const key of all.keys()) if (key.startsWith(`holds/${sha256(own)}`)) all.delete(key)
          pins.set(sha256(own), await node.pin(own))
        } catch (error) {
          if (!hasCode(error, 'MESH0512')) assert.match(String(error), /killed/)
        } finally {
          const packs = [...all].filter(([key]) => key.startsWith('packs/'))
          if (
            pins.has(sha256(own)) &&
            !packs.some(([key, bytes]) => key.includes('held') && bytes.includes(own))
          )
            lost.push(sha256(own))
        }
    }
    await Promise.all(nodes.map((node) => run(node, blob())))
    mayFail = false
    await Promise.all(nodes.map(async (node) => node[Symbol.asyncDispose]()))
    assert.deepEqual(lost, [], `seed ${seed}`)
    await using fresh = await openNode(memoryObjects(all), QUOTA)
    await fill(fresh, 10)
    await fresh.view.refresh(never)
    assert(usedBytesOf(fresh.view) <= QUOTA, `seed ${seed}`)
    for (const ref of pins.values())
      assert.notEqual(await fresh.read(ref), undefined, `seed ${seed}`)
  }
})
