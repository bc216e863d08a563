/** Which blobs may go, for each purpose of a removal. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { retentionOf, type RemovalPurpose } from '../../../src/store/retention/eviction-rule.ts'

const NOW_MS = 10_000_000

for (const [purpose, idleFromMs] of [
  [{ kind: 'space' }, 0],
  [{ kind: 'moved' }, 0],
  [{ kind: 'headroom' }, 120_000],
  [{ kind: 'unused', newestSinceMs: -Infinity }, 120_000],
  [{ kind: 'unused', newestSinceMs: NOW_MS - 5_000 }, 5_001],
  [{ kind: 'gc', recentMs: 3_600_000 }, 3_600_000],
] satisfies [RemovalPurpose, number][])
  test(`eviction rule: for ${purpose.kind}, a blob without a holder may go after ${idleFromMs} ms`, () => {
    const usedAtMs = NOW_MS - idleFromMs
    assert.equal(retentionOf({ holder: undefined, usedAtMs }, purpose, NOW_MS), 'idle')
    assert.equal(
      retentionOf({ holder: undefined, usedAtMs: usedAtMs + 1 }, purpose, NOW_MS),
      idleFromMs === 0 ? 'idle' : 'recent',
    )
    for (const holder of ['pinned', 'leased'] as const)
      assert.equal(retentionOf({ holder, usedAtMs: 0 }, purpose, NOW_MS), holder)
  })
