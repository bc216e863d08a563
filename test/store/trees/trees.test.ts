/** The round trips and bytes that a tree costs, over HTTP and over a CAS link. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { request } from 'undici'
import { systemClock } from '../../../src/base/clock.ts'
import type { BlobSource } from '../../../src/store/blob-source.ts'
import type { BlobStore } from '../../../src/store/blob-store.ts'
import { openCasLink } from '../../../src/store/cas-link.ts'
import { lazySource } from '../../../src/store/cas/lazy-source.ts'
import { openFetcher } from '../../../src/store/fetcher.ts'
import { casRoutes } from '../../../src/store/http-routes.ts'
import { openHttpSource } from '../../../src/store/http-source.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { ListingSender } from '../../../src/store/trees/listing-sender.ts'
import {
  BASE_TREES_HEADER,
  decodeCasFrame,
  encodeBatchRequest,
  LISTINGS_BYTES_MAX,
} from '../../../src/wire/blobs/cas-messages.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { encodeTree, type Entry, type Tree } from '../../../src/wire/core/tree.ts'
import { refOf, text } from '../../contract/blob-store.ts'
import { serve } from '../serve.ts'
import { log, memoryChannels, never, random, StepClock } from '../support.ts'

const clock = systemClock()

interface Holder {
  readonly store: BlobStore
  readonly listings: ListingSender | undefined
  readonly onRoundTrip: () => void
}

function serveHolder(t: TestContext, holder: Holder): Promise<string> {
  const routes = casRoutes({ ...holder, actions: { find: async () => undefined }, log })
  return serve(t, (incoming, response) => {
    holder.onRoundTrip()
    void routes(incoming, response)
  })
}

async function overHttp(t: TestContext, holder: Holder): Promise<BlobSource> {
  const source = openHttpSource({ clock }, { url: await serveHolder(t, holder), kind: 'peer' })
  t.after(() => source[Symbol.asyncDispose]())
  return source
}

/** Frames reach the holder one turn of the event loop late, and the requests of one turn count as one round trip. */
async function overLink(t: TestContext, holder: Holder): Promise<BlobSource> {
  const [near, far] = memoryChannels()
  const send = near.send.bind(near)
  const wave: Uint8Array[] = []
  const deliver = (): void => {
    if (wave.some((frame) => /^(get|listings)$/.test(decodeCasFrame(frame)?.type ?? '')))
      holder.onRoundTrip()
    void Promise.allSettled(wave.splice(0).map((frame) => send(frame)))
  }
  near.send = async (frame) => {
    if (wave.push(frame) === 1) setImmediate(deliver)
  }
  const link = openCasLink({ channel: near, clock, log }, {})
  openCasLink({ channel: far, clock, log }, holder)
  t.after(() => link.close())
  return link.source
}

const directory = async (store: BlobStore, tree: Tree): Promise<Entry> => ({
  kind: 'dir',
  ...(await store.put(encodeTree(tree))),
})

/** A binary tree of distinct files. `edit` changes the first one. */
async function deepTree(store: BlobStore, depth: number, edit = '', path = ''): Promise<Entry> {
  if (depth === 0)
    return { kind: 'file', ...(await store.put(text(`${path} ${edit}`))), executable: false }
  return directory(store, [
    { name: 'a', entry: await deepTree(store, depth - 1, edit, `${path}a`) },
    { name: 'b', entry: await deepTree(store, depth - 1, '', `${path}b`) },
  ])
}

for (const [name, connect] of [
  ['HTTP', overHttp],
  ['a link', overLink],
] as const) {
  const setUp = async (t: TestContext, { isOlder = false } = {}) => {
    const [origin, store] = [openMemoryBlobStore(), openMemoryBlobStore()]
    const listings = new ListingSender(origin, () => undefined)
    let roundTrips = 0
    const source = await connect(t, {
      store: origin,
      listings: isOlder ? undefined : listings,
      onRoundTrip: () => void roundTrips++,
    })
    const fetcher = openFetcher({ store, clock: new StepClock(), log, random })
    /** Returns the round trips, and checks that exactly the missing bytes travelled. */
    const fetch = async (entry: Entry): Promise<number> => {
      roundTrips = 0
      const [before, missing] = [fetcher.totals.peer, origin.stats().bytes - store.stats().bytes]
      const { peer } = await fetcher.fetchTrees([entry], { hints: [source], signal: never })
      assert.deepEqual(store.stats(), origin.stats())
      assert.deepEqual([peer, fetcher.totals.peer - before], [missing, missing])
      return roundTrips
    }
    return { origin, store, listings, source, fetcher, fetch }
  }

  test(`trees over ${name}: a new or edited tree takes two round trips, and a stored one none`, async (t) => {
    const { origin, store, fetch } = await setUp(t)
    const tree = await deepTree(origin, 9)
    assert.equal(await fetch(tree), 2)
    assert.equal(await fetch(tree), 0)
    await store.delete(sha256('bbbbbbbbb '))
    assert.equal(await fetch(tree), 1)
    // The large tree remains a delta base while many small trees are fetched.
    for (let at = 0; at < 20; at++) await fetch(await deepTree(origin, 1, '', `other ${at}`))
    assert.equal(await fetch(await deepTree(origin, 9, 'edited')), 2)
  })

  test(`trees over ${name}: fetching from an older mesh version takes one round trip per directory level`, async (t) => {
    const { origin, fetch } = await setUp(t, { isOlder: true })
    assert.equal(await fetch(await deepTree(origin, 4)), 5)
  })

  test(`trees over ${name}: listings that exceed one response arrive in the next`, async (t) => {
    const { origin, fetch } = await setUp(t)
    const tree: Tree[number][] = []
    while (origin.stats().bytes < LISTINGS_BYTES_MAX) {
      const entry: Entry = { kind: 'symlink', target: `${tree.length}`.padEnd(4000, 'x') }
      const links = Array.from({ length: 100 }, (_, at) => ({ name: `l${at}`, entry }))
      tree.push({ name: `d${origin.stats().count}`, entry: await directory(origin, links) })
    }
    assert.equal(await fetch(await directory(origin, tree)), 2)
  })

  for (const fault of ['wrong', 'unrelated', 'endless'])
    test(`trees over ${name}: ${fault} listings are not stored, and the tree still arrives`, async (t) => {
      const { origin, store, listings, source, fetcher } = await setUp(t)
      const below = listings.below.bind(listings)
      listings.below = async function* (roots, bases) {
        const bytes = new Uint8Array(100_000)
        const junk = { ref: refOf(bytes), bytes }
        if (fault === 'endless') for (;;) yield junk
        for await (const { ref } of below(roots, bases))
          yield fault === 'wrong' ? { ref, bytes: new Uint8Array(ref.size) } : junk
      }
      const honest = await connect(t, {
        store: origin,
        listings: undefined,
        onRoundTrip: () => undefined,
      })
      await fetcher.fetchTrees([await deepTree(origin, 3)], {
        hints: [source, lazySource('honest', async () => honest)],
        signal: never,
      })
      assert.deepEqual(store.stats(), origin.stats())
      assert.equal(fetcher.totals.wrong, fault === 'wrong' ? 1 : 0)
    })
}

test('trees: a malformed list of already held trees is rejected, and file digests in place of trees add no listings', async (t) => {
  const store = openMemoryBlobStore()
  const { digest } = await store.put(text('no tree'))
  const url = await serveHolder(t, {
    store,
    listings: new ListingSender(store, () => assert.fail()),
    onRoundTrip: () => undefined,
  })
  for (const [bases, status] of [
    ['xyz', 400],
    [digest, 200],
  ] as const) {
    const { statusCode, body } = await request(`${url}/cas/batch`, {
      method: 'POST',
      headers: { [BASE_TREES_HEADER]: bases },
      body: encodeBatchRequest([digest]),
    })
    assert.equal(statusCode, status)
    assert.match(await body.text(), status === 200 ? /no tree$/ : /mesh-tree-bases is "xyz"/)
  }
})
