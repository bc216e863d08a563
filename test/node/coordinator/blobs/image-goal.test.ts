/** Images are replicated to store nodes and stay replicated while nodes leave, return or fail. */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import {
  RemoteBlobCopier,
  type RemoteBlobCopierDeps,
} from '../../../../src/node/coordinator/blobs/blob-copier.ts'
import { syncImagePins } from '../../../../src/node/coordinator/blobs/image-pins.ts'
import { ImageReplicationGoal } from '../../../../src/node/coordinator/blobs/image-goal.ts'
import { ImageNameTable } from '../../../../src/scheduler/state/images.ts'
import { Pins } from '../../../../src/store/retention/pins.ts'
import { decodeObject, encodeObject } from '../../../../src/wire/codec/cbor.ts'
import { sha256, type Digest } from '../../../../src/wire/core/digest.ts'
import type { PeerRecord } from '../../../../src/wire/trust/peer-record.ts'
import { blobOf } from '../../../../src/wire/core/tree.ts'
import { NodeRpcCall } from '../../../../src/wire/work/work-messages.ts'
import { peerOf } from '../../../scheduler/samples.ts'
import { log, never, StepClock, turnOver } from '../../../store/support.ts'
import { replicatorOn } from '../../../support/replicator.ts'

const root = mkdtempSync(join(tmpdir(), 'mesh-keeper-'))
after(() => rmSync(root, { recursive: true }))
let count = 0

const OWNER = peerOf('owner')

interface Store {
  readonly record: PeerRecord
  readonly pins: Pins
  readonly has: Set<Digest>
}

/** A coordinator, and store nodes with on-disk pins. */
class Mesh {
  readonly clock = new StepClock()
  readonly images = new ImageNameTable()
  readonly stores = new Map<string, Store>()
  readonly providers = new Map<Digest, string[]>()
  copies = 0
  canCopy = true
  canHold = true
  /** Names of the store nodes whose disk is full. */
  readonly full = new Set<string>()
  #version = 0
  readonly replicator = replicatorOn(this.clock)
  replicationGoal = this.open()

  open(): ImageReplicationGoal {
    const holders: RemoteBlobCopierDeps = {
      recordOf: (peerId) => this.stores.get(peerId)?.record,
      providersOf: (digest) => this.providers.get(digest) ?? [],
      onCopied: (entry, peerId) => {
        const digest = blobOf(entry)?.digest
        assert(digest !== undefined)
        this.providers.set(digest, [...(this.providers.get(digest) ?? []), peerId])
      },
      carry: async (peerId, call) => {
        this.copies += 1
        assert.equal(call.method, 'pull')
        if (!this.canCopy) return { ok: false, bytes: 0, message: 'the line is cut' }
        if (this.full.has(this.stores.get(peerId)?.record.name ?? ''))
          return { ok: false, bytes: 0, message: 'no room' }
        for (const entry of call.entries) {
          const digest = blobOf(entry)?.digest
          if (digest !== undefined) this.stores.get(peerId)?.has.add(digest)
        }
        return { ok: true, bytes: 1, message: '' }
      },
    }
    return new ImageReplicationGoal({
      clock: this.clock,
      log,
      images: this.images,
      selfId: OWNER,
      stores: () => [...this.stores.values()].map(({ record }) => record),
      recordOf: holders.recordOf,
      onKept: holders.onCopied,
      replicator: this.replicator,
      copier: new RemoteBlobCopier(holders),
      hold: async (peerId, hold) => {
        const store = this.stores.get(peerId)
        if (store === undefined || !this.canHold) throw new Error('not connected')
        const arrived = decodeObject(NodeRpcCall, encodeObject(NodeRpcCall, hold), 'call')
        assert(arrived.method === 'images')
        return syncImagePins({ clock: this.clock, pins: store.pins }, arrived)
      },
    })
  }

  start(...names: readonly string[]): void {
    for (const name of names) {
      const pins = new Pins(
        { log, onAdded: () => undefined },
        { directory: join(root, String((count += 1))) },
      )
      const peerId = peerOf(name)
      const record = { peerId, name, roles: ['store' as const], addresses: [], http: null }
      this.stores.set(peerId, { record, pins, has: new Set() })
    }
  }

  store(name: string): Store {
    const store = this.stores.get(peerOf(name))
    assert(store !== undefined)
    return store
  }

  name(name: string, content = name): Digest {
    const digest = sha256(Buffer.from(content))
    this.images.evolve({
      type: 'image-set',
      name,
      digest,
      size: 10,
      system: 'x86_64-linux',
      label: '',
      sizeBytes: 10,
      fileCount: 1,
      from: { peerId: peerOf('dev'), name: 'dev' },
      version: (this.#version += 1),
      by: 'x',
      atWall: 0,
    })
    return digest
  }

  keepersOf(digest: Digest): string[] {
    return [...this.stores.values()]
      .filter(({ pins, has }) => pins.find(digest) !== undefined && has.has(digest))
      .map(({ record }) => record.name)
      .toSorted()
  }
}

test('image-goal: without a store node an image is located at its origin, even by a new coordinator', async () => {
  const mesh = new Mesh()
  const digest = mesh.name('a')
  mesh.replicationGoal.nameOrigins()
  assert.deepEqual(new Set(mesh.providers.get(digest)), new Set([peerOf('dev')]))
  mesh.providers.clear()
  await mesh.open().repair(never)
  assert.deepEqual(mesh.providers.get(digest), [peerOf('dev')])
})

test('image-goal: full store nodes do not displace existing copies, and other nodes are chosen', async () => {
  const mesh = new Mesh()
  mesh.start('s1')
  const digests = ['a', 'b', 'c', 'd', 'e', 'f'].map((name) => mesh.name(name))
  await mesh.replicationGoal.repair(never)
  for (const name of ['small1', 'small2', 'small3']) mesh.full.add(name)
  mesh.start('s2', ...mesh.full)
  for (let round = 0; round < 4; round++) {
    await mesh.replicationGoal.repair(never)
    for (const digest of digests) assert(mesh.keepersOf(digest).includes('s1'))
  }
  for (const digest of digests) assert.deepEqual(mesh.keepersOf(digest), ['s1', 's2'])
})

test('image-goal: each image is copied once to two store nodes, which pin it', async () => {
  const mesh = new Mesh()
  mesh.start('s1', 's2', 's3', 's4')
  const digests = ['a', 'b', 'c', 'd', 'e', 'f'].map((name) => mesh.name(name))
  await mesh.replicationGoal.repair(never)
  for (const digest of digests) {
    assert.equal(mesh.keepersOf(digest).length, 2)
    assert.deepEqual([...mesh.replicationGoal.of(digest).stores].toSorted(), mesh.keepersOf(digest))
  }
  assert.equal(mesh.copies, 12)
  await mesh.replicationGoal.repair(never)
  assert.equal(mesh.copies, 12)
  // A removed pin and copy are noticed eventually.
  const [first] = digests
  assert(first !== undefined)
  const robbed = mesh.store(mesh.keepersOf(first)[0] ?? '')
  robbed.pins.remove(first)
  robbed.has.delete(first)
  mesh.clock.step(600_000)
  await mesh.replicationGoal.repair(never)
  assert.equal(mesh.keepersOf(first).length, 2)
  // A new or restarted coordinator checks again, and moves nothing.
  const before = digests.map((digest) => mesh.keepersOf(digest))
  mesh.replicationGoal = mesh.open()
  await mesh.replicationGoal.repair(never)
  assert.deepEqual(
    digests.map((digest) => mesh.keepersOf(digest)),
    before,
  )
})

test('image-goal: replacing an image unpins its old tree and leaves other pins alone', async () => {
  const mesh = new Mesh()
  mesh.start('s1')
  const { pins } = mesh.store('s1')
  const old = mesh.name('cc', 'old')
  const mine = sha256(Buffer.from('mine'))
  pins.add({ digest: mine, size: 1, kind: 'file', label: 'release', atWall: '' })
  const other = sha256(Buffer.from('other owner'))
  const label = `image x for ${peerOf('elsewhere')}`
  pins.add({ digest: other, size: 1, kind: 'dir', label, atWall: '' })
  await mesh.replicationGoal.repair(never)
  assert.ok(pins.find(old)?.label.startsWith('image cc for '))
  const fresh = mesh.name('cc', 'new')
  await mesh.replicationGoal.repair(never)
  assert.deepEqual(
    pins
      .list()
      .map(({ digest }) => digest)
      .toSorted(),
    [mine, other, fresh].toSorted(),
  )
  mesh.images.evolve({ type: 'image-removed', name: 'cc', by: '', atWall: 0 })
  await mesh.replicationGoal.repair(never)
  assert.equal(pins.find(fresh), undefined)
  assert.deepEqual(mesh.replicationGoal.of(fresh).stores, [])
})

test('image-goal: a failed copy or pin is reported and retried', async () => {
  const mesh = new Mesh()
  const digest = mesh.name('cc')
  await mesh.replicationGoal.repair(never)
  assert.match(mesh.replicationGoal.of(digest).problem ?? '', /no node with the role "store"/)
  mesh.start('s1')
  mesh.canCopy = false
  await mesh.replicationGoal.repair(never)
  assert.match(
    mesh.replicationGoal.of(digest).problem ?? '',
    /not copied to s1: pull at s1: the line is cut/,
  )
  mesh.canHold = false
  mesh.name('another')
  await mesh.replicationGoal.repair(never)
  assert.match(mesh.replicationGoal.of(digest).problem ?? '', /s1 does not keep it: not connected/)
  mesh.canCopy = true
  mesh.canHold = true
  await mesh.replicationGoal.repair(never)
  assert.deepEqual(mesh.replicationGoal.of(digest), { stores: ['s1'], problem: undefined })
})

test('image-goal: a lost store node is replaced, and the extra copy is unpinned when it returns', async () => {
  const mesh = new Mesh()
  mesh.start('s1', 's2', 's3')
  const digest = mesh.name('cc')
  await mesh.replicationGoal.repair(never)
  const [gone = ''] = mesh.keepersOf(digest)
  const store = mesh.store(gone)
  mesh.stores.delete(peerOf(gone))
  await mesh.replicationGoal.repair(never)
  assert.equal(mesh.keepersOf(digest).length, 2)
  mesh.stores.set(peerOf(gone), store)
  // The first round confirms the returned copy, and the second unpins the replacement.
  for (let round = 0; round < 2; round++) await mesh.replicationGoal.repair(never)
  assert.equal(mesh.keepersOf(digest).length, 2)
})

test('image-goal: a new store node gets the image without waiting for the periodic repair', async () => {
  const mesh = new Mesh()
  mesh.start('s1', 's2')
  const digest = mesh.name('a')
  await using _ = mesh.replicator.watch(mesh.replicationGoal)
  await turnOver()
  mesh.stores.delete(peerOf('s1'))
  mesh.start('s3')
  assert.equal(mesh.replicator.state().waiting, 1)
  mesh.replicator.nodesChanged()
  mesh.clock.step(200)
  await turnOver()
  assert.deepEqual(mesh.keepersOf(digest), ['s2', 's3'])
  assert.equal(mesh.replicator.state().waiting, 0)
})
