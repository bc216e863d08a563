/** Announcements over time: paced, bounded, and rare when nothing changes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  ANNOUNCE_BATCH_MS,
  ANNOUNCE_INTERVAL_MS_MIN,
  Announcer,
} from '../../src/gossip/announcer.ts'
import { ProviderTable } from '../../src/gossip/provider-table.ts'
import {
  ANNOUNCE_BYTES_MIN,
  ANNOUNCED_BLOBS_MAX,
  ANNOUNCEMENT_TTL_MS,
  ANNOUNCEMENT_ITEMS_MAX,
  type BlobAnnouncement,
} from '../../src/wire/core/announcement.ts'
import { isDigest, sha256, type Digest } from '../../src/wire/core/digest.ts'
import { log, random, StepClock, turnOver } from '../store/support.ts'

const BIG = ANNOUNCE_BYTES_MIN

/** A node and its successive parents, some of which cannot be reached. */
class World implements Disposable {
  readonly clock = new StepClock()
  readonly tables = new Map<string, ProviderTable>()
  readonly away = new Set<string>()
  readonly sent: { readonly atMs: number; readonly to: string; readonly what: BlobAnnouncement }[] =
    []
  tries = 0
  #parent = ''
  announcer = this.#start()

  #start(): Announcer {
    return new Announcer({
      clock: this.clock,
      random,
      log,
      send: async (what) => {
        const to = this.#parent
        this.tries += 1
        if (this.away.has(to)) throw new Error('not reached')
        this.sent.push({ atMs: this.clock.nowMs(), to, what })
        return { held: this.table(to).announce('x', what, this.clock.nowMs()) }
      },
    })
  }

  restart(): void {
    this.announcer[Symbol.dispose]()
    this.announcer = this.#start()
  }

  table(indexNode: string): ProviderTable {
    const table = this.tables.get(indexNode) ?? new ProviderTable()
    this.tables.set(indexNode, table)
    return table
  }

  has(indexNode: string, digest: Digest): boolean {
    return this.table(indexNode).of(digest, this.clock.nowMs()).includes('x')
  }

  /** Advances the clock in steps, and returns the announcements sent meanwhile. */
  async pass(ms: number, stepMs = ANNOUNCE_INTERVAL_MS_MIN): Promise<World['sent']> {
    const from = this.sent.length
    for (let left = ms; left > 0; left -= stepMs) {
      this.clock.step(Math.min(left, stepMs))
      await turnOver()
    }
    return this.sent.slice(from)
  }

  use(parent: string): void {
    this.#parent = parent
    this.announcer.reached(parent)
  }

  [Symbol.dispose](): void {
    this.announcer[Symbol.dispose]()
  }
}

function numbered(at: number): Digest {
  const hex = at.toString(16).padStart(64, '0')
  assert(isDigest(hex))
  return hex
}

test('announcer: announces tree roots and large blobs, but not the small blobs inside trees', async () => {
  using world = new World()
  const [root, big, small] = [sha256('root'), sha256('big'), sha256('small')]
  world.announcer.add(root, 100, 'root')
  world.use('p')
  world.announcer.add(big, BIG, 'nested')
  world.announcer.add(small, BIG - 1, 'nested')
  await world.pass(1_000)
  assert.deepEqual(
    [root, big, small].map((digest) => world.has('p', digest)),
    [true, true, false],
  )
  world.announcer.forget([big, small])
  await world.pass(1_000)
  assert.deepEqual(
    [root, big].map((digest) => world.has('p', digest)),
    [true, false],
  )
})

test('announcer: blobs added close together are announced in one message', async () => {
  using world = new World()
  world.use('p')
  await world.pass(1_000)
  for (let at = 0; at < 1_000; at++) {
    world.announcer.add(numbered(at), BIG, 'nested')
    if (at % 100 === 0) await turnOver()
  }
  const sent = await world.pass(1_000)
  assert.deepEqual(
    sent.map(({ what }) => what.added.length),
    [1_000],
  )
})

test('announcer: with the maximum number of blobs, a reconnect takes one message, and refilling an empty index 16 rate-limited messages', async () => {
  using world = new World()
  const count = ANNOUNCED_BLOBS_MAX + 20_000
  for (let at = 0; at < count; at++) world.announcer.add(numbered(at), BIG, 'nested')
  world.use('p')
  const messagesMax = 1 + ANNOUNCED_BLOBS_MAX / ANNOUNCEMENT_ITEMS_MAX
  const first = await world.pass(60_000)
  assert.equal(first.length, messagesMax)
  const announced = world.table('p').announcedBy('x')
  assert(
    announced <= ANNOUNCED_BLOBS_MAX && announced > 0.98 * ANNOUNCED_BLOBS_MAX,
    `${announced} records`,
  )
  assert(world.has('p', numbered(count - 1)) && world.has('p', numbered(count - announced)))
  for (const [at, { atMs, what }] of first.entries()) {
    assert(what.added.length + what.gone.length <= ANNOUNCEMENT_ITEMS_MAX)
    assert(at === 0 || atMs >= (first[at - 1]?.atMs ?? 0) + ANNOUNCE_INTERVAL_MS_MIN, 'paced')
  }

  for (let time = 0; time < 3; time++) {
    world.announcer.reached('p')
    const [again, ...more] = await world.pass(60_000)
    assert.deepEqual([again?.what.added, more], [[], []])
  }

  world.tables.clear()
  world.announcer.reached('p')
  const anew = await world.pass(60_000)
  assert.equal(anew.length, messagesMax)
  assert.equal(world.table('p').announcedBy('x'), announced)

  // The same blobs after a restart, in whatever order they were found.
  world.restart()
  for (let at = count - 1; at >= count - announced; at--)
    world.announcer.add(numbered(at), BIG, 'nested')
  world.use('p')
  assert.deepEqual(
    (await world.pass(60_000)).map(({ what }) => what.added),
    [[]],
  )
})

test('announcer: the oldest announcements are withdrawn at the limit', async () => {
  using world = new World()
  world.use('p')
  for (let at = 0; at < ANNOUNCED_BLOBS_MAX; at++) world.announcer.add(numbered(at), BIG, 'nested')
  await world.pass(20_000)
  world.announcer.add(numbered(ANNOUNCED_BLOBS_MAX), BIG, 'nested')
  const [sent] = await world.pass(1_000)
  assert.deepEqual(sent?.what.added, [numbered(ANNOUNCED_BLOBS_MAX)])
  const { gone } = sent.what
  assert(gone.length >= 1 && gone.length <= ANNOUNCED_BLOBS_MAX / 50, `${gone.length} taken back`)
  assert.deepEqual(
    gone,
    Array.from(gone, (_, at) => numbered(at)),
  )
})

test('announcer: announced blob locations stay in the index with infrequent renewals, and expire without them', async () => {
  using world = new World()
  const root = sha256('root')
  world.announcer.add(root, 1, 'root')
  world.use('p')
  await world.pass(1_000)
  const sent = await world.pass(5 * ANNOUNCEMENT_TTL_MS, 60_000)
  assert(world.has('p', root))
  assert(sent.length >= 5 && sent.length <= 5 * 5, `${sent.length} messages in 10 h`)
  world.announcer[Symbol.dispose]()
  await world.pass(ANNOUNCEMENT_TTL_MS, 60_000)
  assert(!world.has('p', root))
})

test('announcer: an unreachable index node is retried with backoff, and at once on reconnect', async () => {
  using world = new World()
  const root = sha256('root')
  world.away.add('p')
  world.announcer.add(root, 1, 'root')
  world.use('p')
  await world.pass(3600_000, 1_000)
  assert(world.tries > 5 && world.tries < 100, `${world.tries} tries in an hour`)
  world.away.clear()
  world.announcer.reached('p')
  await world.pass(1_000)
  assert(world.has('p', root))
})

test('announcer: a new parent gets all announcements, and the old one gets no more', async () => {
  using world = new World()
  const root = sha256('root')
  world.announcer.add(root, 1, 'root')
  world.use('p')
  await world.pass(1_000)
  world.use('q')
  world.announcer.forget([root])
  world.announcer.add(sha256('other'), 1, 'root')
  const sent = await world.pass(ANNOUNCEMENT_TTL_MS - 2_000, 60_000)
  assert.deepEqual([...new Set(sent.map(({ to }) => to))], ['q'])
  assert(world.has('q', sha256('other')) && !world.has('q', root) && world.has('p', root))
})

test('announcer: known() waits for the index to acknowledge, but not for an offline index', async () => {
  using world = new World()
  world.use('parent')
  await world.pass(ANNOUNCE_INTERVAL_MS_MIN)
  const isKnown = async (at: number): Promise<boolean> => {
    world.announcer.add(numbered(at), BIG, 'root')
    let isDone = false
    void world.announcer.known().then(() => (isDone = true))
    await turnOver()
    assert.equal(isDone, false)
    await world.pass(2_000)
    assert(isDone)
    return world.has('parent', numbered(at))
  }
  assert.equal(await isKnown(1), true)
  world.away.add('parent')
  assert.equal(await isKnown(2), false)
  await world.pass(120_000)
})

test('announcer: occasional blobs are announced once a second, or at once if a caller waits', async () => {
  using world = new World()
  world.use('p')
  await world.pass(1_000)
  const from = world.sent.length
  for (let at = 0; at < 15; at++) {
    world.announcer.add(numbered(at), BIG, 'root')
    await world.pass(250)
  }
  const times = world.sent.slice(from).map(({ atMs }) => atMs)
  assert.deepEqual(
    times.slice(1).map((atMs, at) => atMs - (times[at] ?? 0)),
    [ANNOUNCE_BATCH_MS, ANNOUNCE_BATCH_MS, ANNOUNCE_BATCH_MS],
  )
  assert.equal(world.has('p', numbered(14)), false)
  const known = world.announcer.known()
  await world.pass(1)
  await known
  assert.equal(world.has('p', numbered(14)), true)
})

test('announcer: a blob each second for a minute costs fewer than 25 messages, and all arrive', async () => {
  using world = new World()
  world.use('root')
  for (let at = 0; at < 60; at++) {
    world.announcer.add(numbered(at), BIG, 'root')
    await world.pass(1_000)
  }
  await world.pass(4_000)
  assert(world.sent.length < 25, `${world.sent.length} messages`)
  for (let at = 0; at < 60; at++) assert(world.has('root', numbered(at)))
})

test('announcer: old blobs neither displace nor delay new ones, also after a restart of the index', async () => {
  using world = new World()
  world.use('p')
  world.announcer.add(sha256('first'), 1, 'root')
  const old = Array.from({ length: ANNOUNCED_BLOBS_MAX }, (_, at) => ({
    digest: numbered(at),
    size: BIG,
  }))
  assert.equal(world.announcer.addOld(old), false)
  for (const digest of [sha256('second'), sha256('third'), numbered(60_000)]) {
    world.tables.clear()
    world.announcer.reached('p')
    await world.pass(ANNOUNCE_INTERVAL_MS_MIN)
    while (world.table('p').size === 0) await world.pass(ANNOUNCE_INTERVAL_MS_MIN)
    const before = world.sent.length
    await world.clock.run(world.announcer.publish([{ digest, size: 1 }]))
    assert.equal(world.sent.length - before, 1)
    assert(world.has('p', digest) && world.has('p', sha256('first')))
  }
  assert.deepEqual(
    [3, 4].map((back) => world.announcer.has(numbered(old.length - back))),
    [false, true],
  )
})
