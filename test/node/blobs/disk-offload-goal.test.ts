/** A full node frees disk space by moving pinned blobs to store nodes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { DiskOffloadGoal } from '../../../src/node/blobs/disk-offload-goal.ts'
import { uploadCopier } from '../../../src/node/blobs/copy-routes.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import { waitForStoreSpace } from '../../../src/node/blobs/wait-for-space.ts'
import { openFsBlobStore, type FsBlobStore } from '../../../src/store/fs-blob-store.ts'
import type { PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import { bytesOf } from '../../contract/blob-store.ts'
import { peerOf } from '../../scheduler/samples.ts'
import { log, never, StepClock, temporaryDirectory, turnOver } from '../../store/support.ts'
import { replicatorOn } from '../../support/replicator.ts'

const HOUR_MS = 60 * 60_000
const BLOB_BYTES = 48 * 1024
const QUOTA_BYTES = 20 * BLOB_BYTES

const storeOf = (name: string): PeerRecord => ({
  peerId: peerOf(name),
  name,
  roles: ['store'],
  addresses: [],
  http: null,
})

interface Scene extends AsyncDisposable {
  readonly clock: StepClock
  readonly store: FsBlobStore
  readonly problems: string[]
  /** The store node and size of each accepted entry. */
  readonly taken: (readonly [string, number])[]
  stores: readonly PeerRecord[]
  /** Steps the clock until the condition holds. */
  until(isSo: () => boolean): Promise<void>
}

/** Sets up a node that is full of pinned blobs. The store nodes in `refusing` reject all uploads. */
async function setUp(refusing: readonly string[]): Promise<Scene> {
  const stack = new AsyncDisposableStack()
  const directory = stack.use(temporaryDirectory())
  const clock = new StepClock()
  const store = stack.use(
    await openFsBlobStore(
      { clock, log },
      { directory: directory.path, floorBytes: 0, quotaBytes: QUOTA_BYTES },
    ),
  )
  for (let seed = 0; seed < 19; seed++) {
    const ref = await store.put(bytesOf(BLOB_BYTES, seed))
    store.retainers.change('owner', { add: [{ ...ref, kind: 'file' }], remove: [] }, HOUR_MS)
  }
  const scene: Scene = {
    clock,
    store,
    problems: [],
    taken: [],
    stores: [],
    async until(isSo) {
      while (!isSo()) {
        for (let turn = 0; turn < 20 && !isSo(); turn++) await turnOver()
        if (!isSo()) clock.step(1_000)
      }
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  }
  const push = async (entries: readonly Entry[], { name }: PeerRecord): Promise<number> => {
    if (refusing.includes(name)) throw new Error('no room')
    for (const entry of entries) if (entry.kind === 'file') scene.taken.push([name, entry.size])
    return 0
  }
  stack.use(
    new DiskOffloadGoal({
      log,
      store,
      replicator: stack.use(
        replicatorOn(
          clock,
          uploadCopier({ store, blobs: { push } }, async () => scene.stores),
        ),
      ),
      onProblem(problem) {
        scene.problems.push(problem)
      },
    }),
  )
  await scene.until(() => store.space().state === 'full')
  return scene
}

test('disk-offload-goal: a full node moves blobs to the first store node that accepts them', async () => {
  await using scene = await setUp(['s1'])
  await scene.until(() => scene.problems.length > 0)
  assert.match(scene.problems[0] ?? '', /no store node is there/)
  scene.stores = [storeOf('s1'), storeOf('s2')]
  await scene.until(() => scene.store.space().state === 'ok')
  await scene.until(() => scene.problems.at(-1) === '')
  assert.equal(scene.taken.length, 19)
  assert(scene.taken.every(([name]) => name === 's2'))
  assert.equal(scene.store.stats().count, 0)
})

test('disk-offload-goal: no blob is deleted before a store node has accepted it', async () => {
  await using scene = await setUp(['s1'])
  scene.stores = [storeOf('s1')]
  await scene.until(() => scene.problems.some((problem) => problem.includes('s1: no room')))
  assert.equal(scene.store.stats().count, 19)
})

test('waitForStoreSpace: waits for disk space to be freed, unless the size exceeds the quota', async () => {
  await using scene = await setUp([])
  await waitForStoreSpace(scene, 2 * QUOTA_BYTES, never)
  let hasRoom = false
  void waitForStoreSpace(scene, 4 * BLOB_BYTES, never).then(() => (hasRoom = true))
  await scene.until(() => scene.clock.nowMs() >= 10_000)
  assert.equal(hasRoom, false)
  scene.stores = [storeOf('s1')]
  await scene.until(() => hasRoom && scene.store.space().state === 'ok')
  assert(scene.taken.length >= 3)
})
