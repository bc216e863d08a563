/** The search of a tree of nodes for the holders of blobs, on a stepped clock. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  HolderSearch,
  ROUND_INTERVAL_MS_MIN,
  SEARCH_MS,
  type SearchedChild,
} from '../../src/gossip/holder-search.ts'
import { raceWithAbort } from '../../src/base/or-aborted.ts'
import { sha256, type Digest } from '../../src/wire/core/digest.ts'
import { LOCATE_ITEMS_MAX, type BlobHolders } from '../../src/wire/work/work-messages.ts'
import { log, StepClock, turnOver } from '../store/support.ts'

const { signal } = new AbortController()
const [A, B] = [sha256('a'), sha256('b')]

class Node implements SearchedChild {
  readonly peerId: string
  readonly blobs = new Set<Digest>()
  askedCount = 0
  readonly #search: HolderSearch

  constructor(clock: StepClock, peerId: string, children: readonly SearchedChild[] = []) {
    this.peerId = peerId
    this.#search = new HolderSearch({
      clock,
      log,
      signal,
      selfId: peerId,
      isHere: (digest) => this.blobs.has(digest),
      children: () => children,
    })
  }

  readonly search: SearchedChild['search'] = (search, limit) => {
    this.askedCount += 1
    return this.#search.find(search, limit)
  }

  find(...digests: Digest[]): Promise<BlobHolders> {
    return this.#search.find({ digests, depth: 0 }, signal)
  }
}

test('holder search: a silent or failing node hides no holder, at any level', async () => {
  const clock = new StepClock()
  const silent: SearchedChild = {
    peerId: 'silent',
    search: (_, limit) => raceWithAbort(Promise.withResolvers<never>().promise, limit),
  }
  const failing: SearchedChild = { peerId: 'failing', search: () => Promise.reject(new Error()) }
  const leaf = new Node(clock, 'leaf')
  const root = new Node(clock, 'root', [silent, failing, new Node(clock, 'relay', [silent, leaf])])
  leaf.blobs.add(A)
  root.blobs.add(A)
  assert.deepEqual(await clock.run(root.find(A, B)), { holders: [[A, ['root', 'leaf']]] })
  assert(clock.nowMs() <= SEARCH_MS)
})

test('holder search: searches share the next round, never one that has started', async () => {
  const clock = new StepClock()
  const leaf = new Node(clock, 'leaf')
  const root = new Node(clock, 'root', [leaf])
  const early = root.find(A)
  leaf.blobs.add(A)
  const later = Array.from({ length: 100 }, () => root.find(A))
  assert.deepEqual(await early, { holders: [] })
  clock.step(ROUND_INTERVAL_MS_MIN)
  for (const found of await Promise.all(later)) assert.deepEqual(found.holders, [[A, ['leaf']]])
  assert.equal(leaf.askedCount, 2)
})

test('holder search: a flood of misses in a large mesh costs a bounded number of calls', async () => {
  const clock = new StepClock()
  let calls = 0
  const child: SearchedChild = {
    peerId: 'child',
    async search() {
      calls += 1
      return { holders: [] }
    },
  }
  const root = new Node(
    clock,
    'root',
    Array.from({ length: 2_000 }, () => child),
  )
  const digests = Array.from({ length: LOCATE_ITEMS_MAX }, (_, at) => sha256(`${at}`))
  await clock.run(Promise.all(Array.from({ length: 50 }, () => root.find(...digests))), 500)
  await turnOver()
  assert.equal(calls, 3 * 2_000)
  assert.deepEqual(clock.pendingMs(), [])
})
