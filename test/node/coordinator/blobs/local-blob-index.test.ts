/**
 * The coordinator's blob index: announcements, lookups, notifications, and relaying through store nodes. Calls go over
 * real links with in-memory channels.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Announcer } from '../../../../src/gossip/announcer.ts'
import { BlobLookups } from '../../../../src/gossip/blob-lookups.ts'
import { SWARM_MEMBERSHIP_MS, SWARM_PEERS_MAX } from '../../../../src/gossip/swarm-tracker.ts'
import { openPeerLink, type PeerLink } from '../../../../src/node/links/peer-link.ts'
import { LocalBlobIndex } from '../../../../src/node/coordinator/blobs/local-blob-index.ts'
import {
  BlobAnnouncementAck,
  ANNOUNCEMENT_TTL_MS,
  ANNOUNCEMENT_ITEMS_MAX,
} from '../../../../src/wire/core/announcement.ts'
import { encodeObject } from '../../../../src/wire/codec/cbor.ts'
import { sha256, type BlobRef } from '../../../../src/wire/core/digest.ts'
import type { PeerRecord } from '../../../../src/wire/trust/peer-record.ts'
import type { Entry } from '../../../../src/wire/core/tree.ts'
import {
  CallStatus,
  BlobLocations,
  type NodeRpcCall,
  type LocateBlobsRequest,
} from '../../../../src/wire/work/work-messages.ts'
import { log, random, StepClock, turnOver } from '../../../store/support.ts'
import { memoryChannels } from '../../../support/memory-channel.ts'
import { hello, never } from '../../hosts.ts'

const OWNER = `12D3KooW${'A'.repeat(44)}`
const BIG: BlobRef = { digest: sha256('big'), size: 64 * 1024 * 1024 }
const PLAIN: BlobRef = { digest: sha256('plain'), size: 100_000 }
const ENTRY: Entry = { kind: 'file', ...PLAIN, executable: false }

const peerIdOf = (at: number): string =>
  `12D3KooW${String(at)
    .padStart(44, 'B')
    .replaceAll(/\d/g, (digit) => 'CDEFGHJKLM'[Number(digit)] ?? 'Z')}`

type Carry = Extract<NodeRpcCall, { method: 'pull' | 'push' }>

class Mesh {
  readonly clock = new StepClock()
  readonly nodes = new Map<string, { connected: boolean; record: PeerRecord }>()
  readonly told: { readonly peerId: string; readonly digests: readonly string[] }[] = []
  readonly carried: { readonly peerId: string; readonly call: Carry }[] = []
  readonly links = new Map<string, PeerLink>()
  /** A node's response to a request to move blobs. */
  carry: (peerId: string, call: Carry) => CallStatus | Promise<CallStatus> = () => ({
    ok: true,
    bytes: 1000,
    message: '',
  })
  readonly locator = new LocalBlobIndex({
    clock: this.clock,
    random,
    log,
    recordOf: (peerId) => this.#present(peerId),
    nameOf: (peerId) => this.nodes.get(peerId)?.record.name,
    stores: () => this.#stores(),
    self: () => this.#self,
    callDown: async (peerId, call) => {
      this.carried.push({ peerId, call })
      return this.carry(peerId, call)
    },
    search: async () => ({ holders: [] }),
    tell: (peerId, digests) => {
      this.told.push({ peerId, digests })
      void this.links
        .get(peerId)
        ?.call({ method: 'appeared', digests }, CallStatus, { signal: never })
    },
  })
  readonly #self: PeerRecord = hello(OWNER, 'root').record

  #present(peerId: string): PeerRecord | undefined {
    const node = this.nodes.get(peerId)
    return node?.connected === true ? node.record : undefined
  }

  #stores(): PeerRecord[] {
    return [...this.nodes.values()].flatMap(({ connected, record }) =>
      connected && record.roles.includes('store') ? [record] : [],
    )
  }

  join(name: string, options: { readonly roles?: PeerRecord['roles'] } = {}): string {
    const peerId = peerIdOf(this.nodes.size)
    const record = { ...hello(peerId, name).record, roles: options.roles ?? ['worker'] }
    this.nodes.set(peerId, { connected: true, record })
    this.locator.attached(peerId)
    return peerId
  }

  leave(peerId: string): void {
    this.#setConnected(peerId, false)
    this.locator.detached(peerId)
  }

  comeBack(peerId: string): void {
    this.#setConnected(peerId, true)
    this.locator.attached(peerId)
  }

  #setConnected(peerId: string, connected: boolean): void {
    const node = this.nodes.get(peerId)
    assert(node !== undefined)
    node.connected = connected
  }

  /** Looks blobs up, and returns peer names for each field of the response. */
  async locate(asker: string, refs: readonly BlobRef[], more: Partial<LocateBlobsRequest> = {}) {
    const question = { refs: [...refs], entries: [], failed: [], asksStores: true, ...more }
    const { peers, providers, swarm, stores, watching, away } = await this.locator.locate(
      question,
      asker,
      never,
    )
    const names = (indexes: readonly number[]): (string | undefined)[] =>
      indexes.map((at) => peers[at]?.name)
    return {
      providers: providers.map(([, indexes]) => names(indexes)),
      swarm: swarm?.map(([, indexes]) => names(indexes)),
      stores: names(stores ?? []),
      watching,
      away,
    }
  }

  /** Returns a node's lookup client and announcer, with a real link to the coordinator. */
  async link(peerId: string): Promise<{ blobLookups: BlobLookups; announcer: Announcer }> {
    const { clock, locator } = this
    const [up, down] = memoryChannels({ remotePeers: [OWNER, peerId] })
    const [child, parent] = await Promise.all([
      openPeerLink(
        { channel: up, clock, log },
        {
          hello: hello(peerId, 'child'),
          signal: never,
          handlers: () => ({
            async onCall(call) {
              assert.equal(call.method, 'appeared')
              if (call.method === 'appeared') blobLookups.appeared(call.digests)
              return encodeObject(CallStatus, { ok: true, bytes: 0, message: '' })
            },
          }),
        },
      ),
      openPeerLink(
        { channel: down, clock, log },
        {
          hello: hello(OWNER, 'root'),
          signal: never,
          handlers: () => ({
            async onCall(call, { signal }) {
              if (call.method === 'announce')
                return encodeObject(
                  BlobAnnouncementAck,
                  await locator.announce(call, peerId, signal),
                )
              assert(call.method === 'locate')
              return encodeObject(BlobLocations, await locator.locate(call, peerId, signal))
            },
          }),
        },
      ),
    ])
    this.links.set(peerId, parent)
    const blobLookups = new BlobLookups({
      clock,
      log,
      hasIndex: () => true,
      ask: (question, signal) =>
        child.call({ method: 'locate', ...question }, BlobLocations, { signal }),
      has: async (_store, digests) => digests.map(() => false),
    })
    const announcer = new Announcer({
      clock,
      random,
      log,
      send: (announcement, signal) =>
        child.call({ method: 'announce', ...announcement }, BlobAnnouncementAck, { signal }),
    })
    announcer.reached(OWNER)
    return { blobLookups, announcer }
  }
}

test("blob index: a waiting node is notified of another's announcement and finds the blob", async () => {
  const mesh = new Mesh()
  const [w1, w2] = [mesh.join('w1'), mesh.join('w2')]
  const [one, two] = await Promise.all([mesh.link(w1), mesh.link(w2)])
  const find = async (): Promise<string[]> => {
    const asked = two.blobLookups.locate([PLAIN], { signal: never })
    return (await mesh.clock.run(asked)).peers.map(({ name }) => name)
  }
  assert.deepEqual(await find(), [])
  assert.deepEqual(await find(), [])
  one.announcer.add(PLAIN.digest, PLAIN.size, 'nested')
  for (let step = 0; step < 40; step++) {
    mesh.clock.step(50)
    await turnOver()
  }
  assert.deepEqual(mesh.told, [{ peerId: w2, digests: [PLAIN.digest] }])
  assert.deepEqual(await find(), ['w1'])
  assert.equal(two.blobLookups.counts.questions, 2)
  for (const { blobLookups, announcer } of [one, two]) {
    blobLookups[Symbol.dispose]()
    announcer[Symbol.dispose]()
  }
})

test('blob index: lists connected providers other than the caller', async () => {
  const mesh = new Mesh()
  const [w1, w2, s1] = [mesh.join('w1'), mesh.join('w2'), mesh.join('s1', { roles: ['store'] })]
  for (const peer of [w1, w2]) mesh.locator.add(ENTRY, peer)
  assert.deepEqual((await mesh.locate(w1, [PLAIN])).providers, [['w2']])
  const found = await mesh.locate(s1, [PLAIN])
  assert.deepEqual([found.providers, found.away], [[['w2', 'w1']], undefined])
  mesh.leave(w2)
  const { providers, stores, away } = await mesh.locate(w1, [PLAIN])
  assert.deepEqual([providers, stores, away], [[], ['s1'], [[PLAIN.digest, ['w2']]]])
  assert.deepEqual(mesh.locator.providersOf(PLAIN.digest), [w2, w1])
  // An older caller gets store nodes listed as providers.
  const older = await mesh.locate(w1, [PLAIN], { asksStores: false })
  assert.deepEqual([older.providers, older.stores], [[['s1']], []])
})

test('blob index: outputs of finished steps are found, however old they are', async () => {
  const mesh = new Mesh()
  const [w1, w2] = [mesh.join('w1'), mesh.join('w2')]
  const step = {
    outputs: { out: ENTRY },
    builtBy: [{ by: w1, atWall: 0 }],
    stores: new Map<string, string>(),
  }
  for (const passes of [0, ANNOUNCEMENT_TTL_MS]) {
    mesh.clock.step(passes)
    assert.deepEqual((await mesh.locate(w2, [PLAIN])).providers, [])
    mesh.locator.addOutputs([step])
    assert.deepEqual((await mesh.locate(w2, [PLAIN])).providers, [['w1']])
  }
})

test('blob index: simultaneous large announcements are processed gradually', async () => {
  const mesh = new Mesh()
  const added = Array.from({ length: ANNOUNCEMENT_ITEMS_MAX }, (_, at) => sha256(`${at}`))
  const [first = PLAIN.digest] = added
  const to = { digest: PLAIN.digest, count: added.length }
  const answers = ['w1', 'w2', 'w3', 'w4'].map((name) =>
    mesh.locator.announce({ from: null, added, gone: [], to }, mesh.join(name), never),
  )
  const known: number[] = []
  for (let atMs = 0; atMs <= 200; atMs += 20) {
    await turnOver()
    known.push(mesh.locator.providersOf(first).length)
    mesh.clock.step(20)
  }
  assert.deepEqual([known[0], known.at(-1)], [1, 4])
  assert(known.filter((count) => count === 2).length >= 2, `${known.join()} at a time`)
  for (const { held } of await Promise.all(answers)) assert.deepEqual(held, to)
})

test('blob index: a node that floods announcements delays only itself', async () => {
  const mesh = new Mesh()
  const [mallory, w1] = [mesh.join('mallory'), mesh.join('w1')]
  const added = Array.from({ length: ANNOUNCEMENT_ITEMS_MAX }, (_, at) => sha256(`${at}`))
  const to = { digest: PLAIN.digest, count: added.length }
  let floodCount = 0
  const flood = Array.from({ length: 100 }, () =>
    mesh.locator
      .announce({ from: null, added, gone: [], to }, mallory, never)
      .then(() => (floodCount += 1)),
  )
  await turnOver()
  await mesh.clock.run(
    mesh.locator.announce({ from: null, added: [BIG.digest], gone: [], to }, w1, never),
    1,
  )
  assert(floodCount <= 3, `it came after ${floodCount} of somebody else`)
  await mesh.clock.run(Promise.all(flood))
})

test('blob index: reports that other nodes lack blobs are rate-limited', async () => {
  const mesh = new Mesh()
  const [mallory, w1] = [mesh.join('mallory'), mesh.join('w1')]
  const digests = Array.from({ length: 3_000 }, (_, at) => sha256(`${at}`))
  for (const digest of digests)
    mesh.locator.add({ kind: 'file', digest, size: 1, executable: false }, w1)
  for (let at = 0; at < digests.length; at += 1_000)
    await mesh.locate(mallory, [], {
      absent: digests.slice(at, at + 1_000).map((digest) => [digest, w1]),
    })
  const known = digests.filter((digest) => mesh.locator.providersOf(digest).includes(w1))
  assert.equal(known.length, 2_000)
})

test('blob index: a blob location is removed when a node reports that the blob is not there', async () => {
  const mesh = new Mesh()
  const [w1, w2] = [mesh.join('w1'), mesh.join('w2')]
  mesh.locator.add(ENTRY, w1)
  await mesh.locate(w2, [], { absent: [[PLAIN.digest, w1]] })
  assert.deepEqual((await mesh.locate(w2, [PLAIN])).providers, [])
})

test('blob index: nodes waiting for a blob are notified when it is built or announced, or a node with it reconnects', async () => {
  const mesh = new Mesh()
  const [w1, w2, w3] = [mesh.join('w1'), mesh.join('w2'), mesh.join('w3')]
  const watch = [PLAIN.digest]
  mesh.locator.add(ENTRY, w1)
  mesh.leave(w1)
  for (const peer of [w2, w3])
    assert.deepEqual((await mesh.locate(peer, [PLAIN], { watch })).watching, watch)
  mesh.leave(w3)
  mesh.comeBack(w1)
  assert.deepEqual(mesh.told.splice(0), [{ peerId: w2, digests: watch }])
  assert.deepEqual((await mesh.locate(w2, [PLAIN], { watch })).watching, [])

  for (const peer of [w1, w2]) await mesh.locate(peer, [BIG], { watch: [BIG.digest] })
  mesh.locator.add({ kind: 'file', ...BIG, executable: false }, w1)
  assert.deepEqual(mesh.told, [{ peerId: w2, digests: [BIG.digest] }])
})

test('blob index: a node that requests a large blob is listed in its swarm until it finishes or leaves', async () => {
  const mesh = new Mesh()
  const [s1, w1, w2, w3] = ['s1', 'w1', 'w2', 'w3'].map((name) => mesh.join(name))
  assert(s1 !== undefined && w1 !== undefined && w2 !== undefined && w3 !== undefined)
  // Without any provider, no swarm is formed.
  await mesh.locate(w1, [BIG])
  assert.deepEqual((await mesh.locate(w2, [BIG])).swarm, [])
  mesh.locator.add({ kind: 'file', ...BIG, executable: false }, s1)
  assert.deepEqual((await mesh.locate(w1, [BIG, PLAIN])).swarm, [])
  assert.deepEqual((await mesh.locate(w2, [BIG])).swarm, [['w1']])
  // The swarm continues without its original provider.
  mesh.leave(s1)
  const third = await mesh.locate(w3, [BIG])
  assert.deepEqual([third.providers, third.swarm?.[0]?.toSorted()], [[], ['w1', 'w2']])
  const announced = { digest: BIG.digest, count: 1 }
  await mesh.locator.announce(
    { from: null, added: [BIG.digest], gone: [], to: announced },
    w1,
    never,
  )
  const later = await mesh.locate(w3, [BIG])
  assert.deepEqual([later.providers, later.swarm], [[['w1']], [['w2']]])
  mesh.leave(w2)
  assert.deepEqual((await mesh.locate(w3, [BIG])).swarm, [])
  mesh.clock.step(SWARM_MEMBERSHIP_MS)
  assert.deepEqual((await mesh.locate(w1, [BIG])).swarm, [])
})

test('blob index: each of many downloaders gets a bounded list of swarm peers from one query', async () => {
  const mesh = new Mesh()
  mesh.locator.add({ kind: 'file', ...BIG, executable: false }, mesh.join('s1'))
  for (let at = 0; at < 100; at++) {
    const { swarm = [] } = await mesh.locate(mesh.join(`w${at}`), [BIG])
    assert.equal(new Set(swarm[0] ?? []).size, Math.min(at, SWARM_PEERS_MAX))
  }
})

test('blob index: two store nodes that lack a blob are not asked to relay it for each other', async () => {
  const mesh = new Mesh()
  const [s1, s2] = [mesh.join('s1', { roles: ['store'] }), mesh.join('s2', { roles: ['store'] })]
  const relay = (asker: string): Promise<BlobLocations> =>
    mesh.locator.locate({ refs: [], entries: [ENTRY], failed: [] }, asker, never)
  const pulled = Promise.withResolvers<CallStatus>()
  mesh.carry = () => pulled.promise
  const first = relay(s1)
  // The pull at s2 waits for the download of s2, which ends only with this answer.
  const second = relay(s2)
  await turnOver()
  assert.deepEqual(
    mesh.carried.map(({ peerId }) => peerId),
    [s2],
  )
  pulled.resolve({ ok: true, bytes: 1, message: '' })
  assert.deepEqual([(await first).peers.length, (await second).peers.length], [1, 0])
  assert.equal((await relay(s2)).peers.length, 1)
})

test('blob index: only store nodes relay blobs, and relayed bytes are counted', async () => {
  const mesh = new Mesh()
  const [w1, w2] = [mesh.join('w1'), mesh.join('w2')]
  const roots = ['worker', 'root', 'client', 'mirror'] as const
  for (const role of roots) mesh.join(`a-${role}`, { roles: [role] })
  mesh.locator.add(ENTRY, w1)
  const relay = (failed: readonly string[]): Promise<BlobLocations> =>
    mesh.locator.locate({ refs: [], entries: [ENTRY], failed: [...failed] }, w2, never)
  assert.deepEqual((await relay([w1])).peers, [])
  assert.deepEqual([mesh.carried, mesh.locator.relayedBytes], [[], 0])

  const [s1, s2] = [mesh.join('s1', { roles: ['store'] }), mesh.join('s2', { roles: ['store'] })]
  mesh.carry = (peerId) =>
    peerId === s1
      ? { ok: false, bytes: 0, message: 'no way' }
      : { ok: true, bytes: 123, message: '' }
  assert.deepEqual(
    (await relay([w1])).peers.map(({ name }) => name),
    ['s1'],
  )
  assert.deepEqual(
    mesh.carried.map(({ peerId, call }) => [peerId, call.method]),
    [
      [s1, 'pull'],
      [w1, 'push'],
    ],
  )
  assert.equal(mesh.locator.relayedBytes, 123)
  assert.deepEqual((await mesh.locate(w2, [PLAIN])).providers, [['s1', 'w1']])

  mesh.carry = () => ({ ok: true, bytes: 7, message: '' })
  assert.deepEqual(
    (await relay([w1, s1])).peers.map(({ name }) => name),
    ['s2'],
  )
  assert.equal(mesh.carried.at(-1)?.peerId, s2)
  assert.equal(mesh.locator.relayedBytes, 130)
})
