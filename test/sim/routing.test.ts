/** Counts the messages needed to locate blobs among 300 nodes. Uses the production lookups, announcer and table. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Random } from '../../src/base/random.ts'
import { Announcer } from '../../src/gossip/announcer.ts'
import { BlobLookups } from '../../src/gossip/blob-lookups.ts'
import { ProviderTable } from '../../src/gossip/provider-table.ts'
import { ANNOUNCEMENT_TTL_MS } from '../../src/wire/core/announcement.ts'
import { sha256, type BlobRef, type Digest } from '../../src/wire/core/digest.ts'
import type { PeerRecord } from '../../src/wire/trust/peer-record.ts'
import type { BlobLocations, LocateBlobsRequest } from '../../src/wire/work/work-messages.ts'
import { log, never, turnOver } from '../store/support.ts'
import { Dice } from './dice.ts'
import { SimClock } from './sim-clock.ts'

const SEED = 20_241_122
const NODES = 300
const BLOBS_PER_NODE = 10
const BIG = 100_000

interface Node {
  readonly name: string
  /** The blobs that the node actually holds. */
  readonly blobs: Set<Digest>
  readonly announcer: Announcer
  readonly blobLookups: BlobLookups
}

class World {
  readonly dice = new Dice(SEED)
  readonly clock = new SimClock()
  readonly nodes: Node[]
  table = new ProviderTable()
  /** `announced` counts digests; `wasted` counts requests to nodes that lacked the blob. */
  counts = { announcements: 0, announced: 0, questions: 0, wasted: 0 }

  constructor() {
    const random: Random = {
      bytes: (count) => Uint8Array.from({ length: count }, () => this.dice.between(0, 255)),
    }
    const names = Array.from({ length: NODES }, (_, at) => `node-${at}`)
    this.nodes = names.map((name) => ({
      name,
      blobs: new Set<Digest>(),
      announcer: new Announcer({
        clock: this.clock,
        random,
        log,
        send: async (announcement) => {
          this.counts.announcements += 1
          this.counts.announced += announcement.added.length
          return { held: this.table.announce(name, announcement, this.clock.nowMs()) }
        },
      }),
      blobLookups: new BlobLookups({
        clock: this.clock,
        log,
        hasIndex: () => true,
        ask: async (question) => {
          this.counts.questions += 1
          return this.#answer(this.table, question)
        },
        has: async (_store, digests) => digests.map(() => false),
      }),
    }))
    for (const { announcer } of this.nodes) announcer.reached('root')
  }

  #answer(table: ProviderTable, { refs, absent = [] }: LocateBlobsRequest): BlobLocations {
    for (const [digest, peerId] of absent) table.forget(peerId, digest)
    const peers: PeerRecord[] = []
    const providers = refs.flatMap(({ digest }): [Digest, number[]][] => {
      const known = table.of(digest, this.clock.nowMs())
      const indexes = known.map(
        (name) => peers.push({ peerId: name, name, roles: [], addresses: [], http: null }) - 1,
      )
      return indexes.length > 0 ? [[digest, indexes]] : []
    })
    return { peers, providers }
  }

  give(node: Node, { digest, size }: BlobRef, kind: 'root' | 'nested' = 'root'): void {
    node.blobs.add(digest)
    node.announcer.add(digest, size, kind)
  }

  /** Advances the clock. Messages that are due at the same time are sent together. */
  async pass(ms: number): Promise<void> {
    const untilMs = this.clock.nowMs() + ms
    while (this.clock.step(untilMs)) {
      const nowMs = this.clock.nowMs()
      while (this.clock.step(nowMs));
      await turnOver()
    }
  }

  /** Returns the names of the providers that a lookup yields, in order. */
  async named(node: Node, ref: BlobRef): Promise<string[]> {
    const { peers, providers } = await node.blobLookups.locate([ref], { signal: never })
    return providers.flatMap(([, indexes]) => indexes.map((at) => peers[at]?.name ?? '?'))
  }

  /** Looks up and requests the blob as a fetcher does. Returns the provider that had it. */
  async fetch(node: Node, ref: BlobRef): Promise<string | undefined> {
    for (const name of await this.named(node, ref)) {
      const provider = this.nodes.find((one) => one.name === name)
      if (provider?.blobs.has(ref.digest) === true) return name
      this.counts.wasted += 1
      node.blobLookups.absent(ref.digest, name)
    }
    return undefined
  }

  reset(): World['counts'] {
    const { counts } = this
    this.counts = { announcements: 0, announced: 0, questions: 0, wasted: 0 }
    return counts
  }
}

const at = <T>(items: readonly T[], index: number): T => {
  const item = items[index]
  assert(item !== undefined)
  return item
}

test('routing: the index locates blobs among 300 nodes with few messages', async (t) => {
  const world = new World()
  const { dice, nodes } = world
  const blobs = nodes.flatMap((owner) =>
    Array.from({ length: BLOBS_PER_NODE }, (_, blob) => ({
      owner,
      ref: { digest: sha256(`${owner.name} ${blob}`), size: BIG },
    })),
  )
  for (const { owner, ref } of blobs) world.give(owner, ref)

  await t.test(
    'each blob location reaches the index, with two messages for each node',
    async () => {
      await world.pass(5_000)
      const { announcements, announced } = world.reset()
      for (const { owner, ref } of blobs)
        assert.deepEqual(world.table.of(ref.digest, world.clock.nowMs()), [owner.name])
      assert.equal(announced, blobs.length)
      assert.equal(announcements, 2 * NODES)
    },
  )

  await t.test('locating a blob takes one message', async () => {
    for (let time = 0; time < 600; time++) {
      const { owner, ref } = dice.pick(blobs)
      assert.equal(await world.fetch(dice.pick(nodes), ref), owner.name)
    }
    assert.deepEqual(world.reset(), {
      announcements: 0,
      announced: 0,
      questions: 600,
      wasted: 0,
    })
  })

  await t.test('an index that lost its table is refilled within half an hour', async () => {
    world.table = new ProviderTable()
    await world.pass(ANNOUNCEMENT_TTL_MS / 4 + 120_000)
    for (const { owner, ref } of blobs)
      assert.deepEqual(world.table.of(ref.digest, world.clock.nowMs()), [owner.name])
  })

  await t.test(
    'blob locations are renewed in batches, and expire when their node leaves',
    async () => {
      const gone = at(nodes, 150)
      gone.announcer[Symbol.dispose]()
      world.reset()
      await world.pass(ANNOUNCEMENT_TTL_MS)
      const { announcements, announced } = world.reset()
      assert.equal(announced, 0)
      // Four renewals per lease, plus one that may fall on the boundary.
      assert(announcements <= 5 * NODES, `${announcements} messages`)
      for (const { owner, ref } of blobs.slice(1_400, 1_600))
        assert.equal(
          await world.fetch(dice.pick(nodes), ref),
          owner === gone ? undefined : owner.name,
        )
      world.reset()
    },
  )

  await t.test('a stale blob location costs one wasted request, and is then removed', async () => {
    const stale = blobs.slice(0, 200)
    for (const { owner, ref } of stale) {
      owner.blobs.delete(ref.digest)
      assert.equal(await world.fetch(dice.pick(nodes), ref), undefined)
    }
    assert.equal(world.reset().wasted, stale.length)
    await world.pass(5_000)
    assert(world.reset().questions <= stale.length)
    for (const { ref } of stale) assert.equal(await world.fetch(dice.pick(nodes), ref), undefined)
    assert.equal(world.reset().wasted, 0)
  })

  await t.test('a tree of 10,000 files costs at most 0.05 look-ups per blob', async () => {
    const owner = at(nodes, 200)
    const root = { digest: sha256('tree'), size: 10_000 }
    const files = Array.from({ length: 10_000 }, (_, file) => ({
      digest: sha256(`file ${file}`),
      size: file % 10 === 0 ? BIG : 4_096,
    }))
    world.give(owner, root)
    for (const file of files) world.give(owner, file, 'nested')
    await world.pass(5_000)
    const { announcements } = world.reset()
    assert(announcements <= 2, `${announcements} announcements`)
    const asker = at(nodes, 100)
    const { peers, providers } = await asker.blobLookups.locate(files, {
      within: root,
      signal: never,
    })
    assert.equal(providers.length, files.length)
    for (const [, indexes] of providers)
      assert.deepEqual(
        indexes.map((index) => peers[index]?.name),
        [owner.name],
      )
    const { questions } = world.reset()
    assert(questions / files.length <= 0.05, `${questions} questions`)
  })

  await t.test(
    'repeated lookups of a nonexistent digest cost a bounded number of messages',
    async () => {
      const nothing = { digest: sha256('nothing'), size: BIG }
      for (let second = 0; second < 600; second++) {
        assert.deepEqual(await world.named(at(nodes, 1), nothing), [])
        await world.pass(1_000)
      }
      const { questions } = world.reset()
      assert(questions <= 15, `${questions} questions in ten minutes`)
    },
  )

  for (const { announcer, blobLookups } of nodes) {
    announcer[Symbol.dispose]()
    blobLookups[Symbol.dispose]()
  }
})
