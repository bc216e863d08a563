/** Tests how a keeper fetches the blobs of new cache entries: retries, restarts and periodic rechecks. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { KeeperBlobSync } from '../../../src/node/caches/keeper-blob-sync.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { StepClock, turnOver } from '../../store/support.ts'
import { replicatorOn } from '../../support/replicator.ts'

test('keeper-blob-sync: a failed blob copy blocks no other and is retried after a restart, and a recheck restores a lost blob', async () => {
  const clock = new StepClock()
  using replicator = replicatorOn(clock)
  const all = Array.from({ length: 600 }, (_, size) => ({
    cache: 'c',
    key: sha256(String(size)),
    blob: { digest: sha256(String(size)), size },
    writer: '',
    version: 0,
    writtenAtWallMs: 0,
    usedAtWallMs: 0,
  }))
  const here = new Set<number>()
  const failing = new Set([300])
  let mark = 0
  const table = {
    head: all.length,
    changes: async (after: number, count: number) => ({
      entries: all.slice(after, after + count),
      upTo: Math.min(all.length, after + count),
      hasMore: after + count < all.length,
    }),
    changesAtMost: (after: number): number => table.head - after,
    markOf: () => mark,
    setMark: async (_: string, position: number) => void (mark = position),
  }
  const open = (): KeeperBlobSync =>
    new KeeperBlobSync(
      { clock, replicator, table, isKeeper: () => true, isPeerOffline: () => false, onChange() {} },
      {
        reason: 'output',
        mark: 'm',
        gatherMs: () => undefined,
        async fetch(entries) {
          for (const { blob } of entries) if (!failing.has(blob.size)) here.add(blob.size)
          return { waiting: entries.filter(({ blob }) => !here.has(blob.size)).length }
        },
      },
    )
  {
    await using first = open()
    await turnOver()
    assert.deepEqual([here.size, first.copiedUpTo, mark], [599, 256, 256])
  }
  await using goal = open()
  await turnOver()
  assert.equal(replicator.state().waiting, 1)
  failing.clear()
  clock.step(1_000)
  await turnOver()
  assert.deepEqual(
    [here.size, goal.copiedUpTo, mark, replicator.state().waiting],
    [600, 600, 600, 0],
  )
  here.delete(7)
  goal.auditNow()
  await turnOver()
  assert(here.has(7))
})

test('keeper-blob-sync: the audit after a start reads a part of a long log, and the next start continues it', async () => {
  const clock = new StepClock()
  using replicator = replicatorOn(clock)
  const marks = new Map([['m', 10_000_000]])
  let read: number[] = []
  const table = {
    head: 10_000_000,
    async changes(after: number, count: number) {
      read.push(after)
      return { entries: [], upTo: after + count, hasMore: true }
    },
    changesAtMost: () => 0,
    markOf: (name: string) => marks.get(name) ?? 0,
    setMark: async (name: string, position: number) => void marks.set(name, position),
  }
  for (const from of [0, 512 * 256]) {
    await using _ = new KeeperBlobSync(
      { clock, replicator, table, isKeeper: () => true, isPeerOffline: () => false, onChange() {} },
      {
        reason: 'output',
        mark: 'm',
        gatherMs: () => undefined,
        fetch: async () => ({ waiting: 0 }),
      },
    )
    for (read = []; read.length === 0; await turnOver()) clock.step(60_000)
    assert.deepEqual([read[0], read.length], [from, 512])
  }
})
