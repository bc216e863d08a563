/** Blob lookups: message counts, caching, and the cost of a digest that no node has. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BlobLookups } from '../../src/gossip/blob-lookups.ts'
import { sha256, type BlobRef, type Digest } from '../../src/wire/core/digest.ts'
import type { PeerRecord } from '../../src/wire/trust/peer-record.ts'
import type { BlobLocations, LocateBlobsRequest } from '../../src/wire/work/work-messages.ts'
import { log, never, StepClock, turnOver } from '../store/support.ts'

const BIG = 100_000
const ref = (name: string, size = BIG): BlobRef => ({ digest: sha256(name), size })
const peer = (name: string): PeerRecord => ({
  peerId: name,
  name,
  roles: ['store'],
  addresses: [],
  http: null,
})

/** A fake index and fake store nodes. */
class World implements Disposable {
  readonly clock = new StepClock()
  readonly providers = new Map<Digest, string[]>()
  readonly stores = new Map<string, Set<Digest>>()
  /** Offline providers, by digest. */
  readonly away = new Map<Digest, string[]>()
  /** Stores and index nodes that never answer. */
  readonly silent = new Set<string>()
  readonly questions: { readonly question: LocateBlobsRequest }[] = []
  readonly haves: { readonly store: string; readonly count: number }[] = []
  readonly watched = new Set<Digest>()
  hasIndex = true
  readonly blobLookups = new BlobLookups({
    clock: this.clock,
    log,
    hasIndex: () => this.hasIndex,
    ask: async (question, signal) => {
      this.questions.push({ question })
      if (this.silent.has('parent')) await hang(signal)
      return this.#answer(question)
    },
    has: async (store, digests, signal) => {
      this.haves.push({ store: store.peerId, count: digests.length })
      if (this.silent.has(store.peerId)) await hang(signal)
      return digests.map((digest) => this.stores.get(store.peerId)?.has(digest) === true)
    },
  })

  #answer({ refs, asksStores, watch = [] }: LocateBlobsRequest): BlobLocations {
    const names = [...new Set([...this.stores.keys(), ...[...this.providers.values()].flat()])]
    const at = (some: readonly string[]): number[] => some.map((name) => names.indexOf(name))
    const stores = at([...this.stores.keys()])
    const apart = asksStores === true
    const providers = refs.flatMap(({ digest }): [Digest, number[]][] => {
      const known = at(this.providers.get(digest) ?? [])
      const named = known.length > 0 || apart ? known : stores
      return named.length > 0 ? [[digest, named]] : []
    })
    const watching = watch.filter((digest) => !this.providers.has(digest))
    for (const digest of watching) this.watched.add(digest)
    const away = [...this.away]
    return { peers: names.map(peer), providers, away, ...(apart ? { stores, watching } : {}) }
  }

  /** Returns the provider names for each blob. */
  async locate(refs: readonly BlobRef[], within?: BlobRef): Promise<string[][]> {
    const asked = this.blobLookups.locate(refs, { within, signal: never })
    const { peers, providers } = await this.clock.run(asked)
    const named = new Map(providers)
    return refs.map(({ digest }) => (named.get(digest) ?? []).map((at) => peers[at]?.name ?? '?'))
  }

  [Symbol.dispose](): void {
    this.blobLookups[Symbol.dispose]()
  }
}

async function hang(signal: AbortSignal): Promise<never> {
  return await new Promise((_, reject) =>
    signal.addEventListener('abort', () => reject(signal.reason), { once: true }),
  )
}

test('blob lookups: locations pushed by the index are used without a query until they expire', async () => {
  using world = new World()
  const [a, b] = [ref('a'), ref('b')]
  world.providers.set(a.digest, ['y'])
  world.blobLookups.told({ peers: [peer('x')], providers: [[a.digest, [0]]] })
  assert.deepEqual(await world.locate([a]), [['x']])
  assert.deepEqual(world.questions, [])
  world.blobLookups.told({ peers: [peer('x')], providers: [[b.digest, [0]]] })
  world.blobLookups.absent(b.digest, 'x')
  assert.deepEqual(await world.locate([b]), [[]], 'x does not have it')
  world.clock.step(10_000)
  assert.deepEqual(await world.locate([a]), [['y']])
})

test('blob lookups: concurrent lookups share one query, with duplicates removed', async () => {
  using world = new World()
  const [a, b] = [ref('a'), ref('b')]
  world.providers.set(a.digest, ['x', 'y']).set(b.digest, ['y'])
  const all = await Promise.all([world.locate([a]), world.locate([a, b]), world.locate([b])])
  assert.deepEqual(all, [[['x', 'y']], [['x', 'y'], ['y']], [['y']]])
  assert.equal(world.questions.length, 1)
  assert.deepEqual(world.questions[0]?.question.refs, [a, b])
  assert.deepEqual(world.blobLookups.counts, { questions: 1, haves: 0, digests: 2 })
})

test('blob lookups: aborting one caller does not cancel a shared lookup', async () => {
  using world = new World()
  world.providers.set(ref('a').digest, ['x'])
  const controller = new AbortController()
  const one = world.blobLookups.locate([ref('a')], { signal: controller.signal })
  const other = world.locate([ref('a')])
  controller.abort(new Error('enough'))
  await assert.rejects(one, /enough/)
  assert.deepEqual(await other, [['x']])
  assert.equal(world.questions.length, 1)
})

test('blob lookups: a cached miss still lists the offline providers', async () => {
  using world = new World()
  const a = ref('a')
  world.away.set(a.digest, ['w1'])
  for (let asked = 0; asked < 2; asked++) {
    const located = await world.clock.run(world.blobLookups.locate([a], { signal: never }))
    assert.deepEqual([located.providers, located.away], [[], [[a.digest, ['w1']]]])
  }
  assert.equal(world.questions.length, 1)
})

test('blob lookups: a tree of 10,000 small files needs one query', async () => {
  using world = new World()
  const root = ref('root', 5_000)
  const files = Array.from({ length: 10_000 }, (_, at) => ref(`f${at}`, 4_096))
  world.providers.set(root.digest, ['w1'])
  world.stores.set('s1', new Set())
  for (const named of await world.locate(files, root)) assert.deepEqual(named, ['w1', 's1'])
  const { questions, haves } = world.blobLookups.counts
  assert.deepEqual([questions, haves], [1, 0])
})

test('blob lookups: store nodes are queried in batches for the files of a tree without providers', async () => {
  using world = new World()
  const files = Array.from({ length: 10_000 }, (_, at) => ref(`f${at}`, 4_096))
  for (let at = 0; at < 12; at++) world.stores.set(`s${at}`, new Set())
  const lacking = files.at(-1)
  for (const file of files) if (file !== lacking) world.stores.get('s3')?.add(file.digest)
  const found = await world.locate(files, ref('root', 5_000))
  const unasked = ['s8', 's9', 's10', 's11']
  for (const named of found.slice(0, -1)) assert.deepEqual(named, ['s3', ...unasked])
  assert.deepEqual(found.at(-1), unasked)
  const { questions, haves } = world.blobLookups.counts
  assert(questions <= 11, `${questions} questions`)
  assert(haves <= 8 * 3 + 8, `${haves} haves`)
  assert(world.haves.every(({ count }) => count <= 4_096))
  assert((questions + haves) / files.length <= 0.05)
})

test("blob lookups: large files of a tree are looked up, and fall back to the tree's providers", async () => {
  using world = new World()
  const [root, known, unknown] = [ref('root', 10), ref('known'), ref('unknown')]
  world.providers.set(root.digest, ['w1']).set(known.digest, ['w2'])
  assert.deepEqual(await world.locate([known, unknown, ref('small', 5)], root), [
    ['w2'],
    ['w1'],
    ['w1'],
  ])
  assert.equal(world.questions.length, 1)
})

test('blob lookups: an unresponsive store node is listed last and not queried for a while', async () => {
  using world = new World()
  world.stores.set('dead', new Set()).set('s', new Set([ref('a').digest]))
  world.silent.add('dead')
  assert.deepEqual(await world.locate([ref('a')]), [['s', 'dead']])
  assert.deepEqual(await world.locate([ref('b')]), [['dead']])
  assert.deepEqual(
    world.haves.map(({ store }) => store),
    ['dead', 's', 's'],
  )
  world.clock.step(30_000)
  await world.locate([ref('c')])
  assert.equal(world.haves.filter(({ store }) => store === 'dead').length, 2)
})

test('blob lookups: an index timeout is not cached as a miss', async () => {
  using world = new World()
  world.providers.set(ref('a').digest, ['x'])
  world.silent.add('parent')
  assert.deepEqual(await world.locate([ref('a')]), [[]])
  world.silent.clear()
  assert.deepEqual(await world.locate([ref('a')]), [['x']])
})

/** Looks a blob up every second for an hour, and returns the number of queries. */
async function hourOf(world: World, wanted: BlobRef): Promise<number> {
  for (let second = 0; second < 3600; second++) {
    const asked = world.blobLookups.locate([wanted], { signal: never })
    for (let turn = 0; turn < 2; turn++) await turnOver()
    assert.deepEqual((await asked).providers, [])
    world.clock.step(1_000)
  }
  return world.questions.length
}

test('blob lookups: looking up a nonexistent digest for an hour sends at most ten queries', async () => {
  using world = new World()
  world.stores.set('s', new Set())
  const questions = await hourOf(world, ref('nothing'))
  assert(questions > 1 && questions <= 10, `${questions} questions`)
  assert(world.haves.length <= questions)
})

test('blob lookups: a missing blob too small to be announced is queried about once a minute', async () => {
  using world = new World()
  const questions = await hourOf(world, ref('nothing', 10))
  assert(questions > 50 && questions <= 65, `${questions} questions`)
})

test('blob lookups: a notification from the index clears a cached miss', async () => {
  using world = new World()
  const wanted = ref('a')
  for (let time = 0; time < 5; time++) {
    assert.deepEqual(await world.locate([wanted]), [[]])
    world.clock.step(3_000)
  }
  assert.equal(world.questions.length, 2)
  assert(world.watched.has(wanted.digest))
  world.providers.set(wanted.digest, ['x'])
  assert.deepEqual(await world.locate([wanted]), [[]])
  world.blobLookups.appeared(world.watched)
  assert.deepEqual(await world.locate([wanted]), [['x']])
})

test('blob lookups: finding a blob resets its backoff', async () => {
  using world = new World()
  const wanted = ref('a')
  for (let time = 0; time < 3; time++) {
    world.providers.clear()
    assert.deepEqual(await world.locate([wanted]), [[]])
    world.providers.set(wanted.digest, ['x'])
    world.clock.step(5_000)
    assert.deepEqual(await world.locate([wanted]), [['x']])
  }
})

test('blob lookups: a notification that a blob has become available is not lost if it arrives during a lookup', async () => {
  using world = new World()
  const wanted = ref('a')
  world.stores.set('slow', new Set())
  world.silent.add('slow')
  const asked = world.locate([wanted])
  for (let turn = 0; turn < 3; turn++) await turnOver()
  assert(world.watched.has(wanted.digest))
  world.providers.set(wanted.digest, ['x'])
  world.blobLookups.appeared([wanted.digest])
  assert.deepEqual(await asked, [['slow']])
  assert.deepEqual(await world.locate([wanted]), [['x']])
})

test('blob lookups: reconnecting to the index clears the cached misses', async () => {
  using world = new World()
  assert.deepEqual(await world.locate([ref('a')]), [[]])
  world.providers.set(ref('a').digest, ['x'])
  world.blobLookups.forgetNobody()
  assert.deepEqual(await world.locate([ref('a')]), [['x']])
})

test('blob lookups: a large lookup subscribes to notifications only for digests that an earlier lookup did not find', async () => {
  using world = new World()
  const many = Array.from({ length: 100 }, (_, at) => ref(`m${at}`))
  await world.locate(many)
  assert.equal(world.watched.size, 0)
  world.clock.step(5_000)
  await world.locate([...many, ref('new')])
  assert.equal(world.watched.size, 100)
})

test('blob lookups: stale provider records are reported to the index in one message', async () => {
  using world = new World()
  for (let at = 0; at < 3_000; at++) world.blobLookups.absent(sha256(`${at}`), 'x')
  assert.equal(world.questions.length, 0)
  world.clock.step(2_000)
  await turnOver()
  assert.equal(world.questions.length, 1)
  const { absent = [] } = world.questions[0]?.question ?? {}
  assert.deepEqual([absent.length, absent.at(-1)], [1_024, [sha256('2999'), 'x']])
})

test('blob lookups: nothing is asked before the index has been reached', async () => {
  using world = new World()
  world.providers.set(ref('a').digest, ['x'])
  world.hasIndex = false
  assert.deepEqual([await world.locate([ref('a')]), world.questions], [[[]], []])
  world.hasIndex = true
  assert.deepEqual(await world.locate([ref('a')]), [['x']])
})
