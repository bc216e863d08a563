/** What one run of a node does with its store, wired as in src/node/daemon.ts: downloads, outputs, and offloading. */
import { sleep } from '../../../src/base/clock.ts'
import { messageOf } from '../../../src/base/errors.ts'
import { failedCopiesOf, NO_STORE_NODE_MESSAGE } from '../../../src/node/blobs/copy-routes.ts'
import { Replicator } from '../../../src/node/blobs/replicator.ts'
import { DiskOffloadGoal } from '../../../src/node/blobs/disk-offload-goal.ts'
import { waitForStoreSpace } from '../../../src/node/blobs/wait-for-space.ts'
import { StoreSpaceMonitor } from '../../../src/node/machine/store-space-monitor.ts'
import type { BlobRef, Digest } from '../../../src/wire/core/digest.ts'
import { blobOf, type Entry } from '../../../src/wire/core/tree.ts'
import { tasksOn } from '../../support/tasks.ts'
import type { SimWorker } from '../sim-worker.ts'
import type { Simulation } from '../simulation.ts'
import type { Holder, SimDisks } from './sim-disks.ts'
import { SILENT, SimStore, type DiskContents } from './sim-store.ts'

const BYTES_PER_MS = 20_000

export const blobsOf = (entries: Iterable<Entry>): BlobRef[] =>
  [...entries].flatMap((entry) => blobOf(entry) ?? [])

export class NodeStorage implements Disposable {
  readonly store: SimStore
  readonly monitor: StoreSpaceMonitor
  /** The blobs that this run uses, whether its store knows that or not. */
  readonly inUse = new Set<readonly BlobRef[]>()
  readonly #sim: Simulation
  readonly #disks: SimDisks
  readonly #worker: SimWorker
  readonly #lifetime = new AbortController()
  readonly #stack = new DisposableStack()
  #optionalBytes = 0

  constructor(sim: Simulation, disks: SimDisks, worker: SimWorker, disk: DiskContents) {
    this.#sim = sim
    this.#disks = disks
    this.#worker = worker
    const { clock, dice } = sim
    const { name, isStore } = worker.machine
    const tasks = this.#stack.use(tasksOn(clock))
    const store = new SimStore(
      {
        clock,
        tasks,
        disk,
        signal: this.#lifetime.signal,
        pins: () => (disks.without === 'pins' ? [] : [...disk.pins]),
        untilDeleted: () => sleep(clock, dice.between(0, 50)),
        onStored: (digest) => sim.places.add(digest, worker.peerId),
        onRemoved: (digest, reason) => disks.onRemoved(worker, digest, reason),
      },
      name,
    )
    this.store = store
    this.monitor = new StoreSpaceMonitor(store, name)
    const syncRetainers = async () => void (await this.#syncRetainers())
    store.manager.preparation.add(syncRetainers)
    store.manager.shortage.add(syncRetainers)
    if (isStore) return
    const toStore = (entries: readonly Entry[]) => this.#pushToStore(entries)
    const replicator = this.#stack.use(new Replicator({ clock, log: SILENT, tasks, toStore }, name))
    const goal = new DiskOffloadGoal({
      clock,
      log: SILENT,
      store,
      replicator,
      onProblem: (problem, isStuck) => this.monitor.setProblem({ problem, isStuck }),
    })
    this.#stack.defer(() => void goal[Symbol.asyncDispose]())
  }

  hold(holder: Holder, blobs: readonly BlobRef[]): Disposable {
    const held = new DisposableStack()
    if (this.#disks.without !== holder)
      held.use(this.store.retainers.use(blobs.map((blob) => ({ ...blob, kind: 'file' }))))
    this.inUse.add(blobs)
    held.defer(() => void this.inUse.delete(blobs))
    return held
  }

  /** Returns the blobs that no reachable node has. Throws MESH0503. */
  async obtain(blobs: readonly BlobRef[]): Promise<Digest[]> {
    const missing: Digest[] = []
    for (const blob of blobs) {
      if (this.store.use(blob.digest)) continue
      if (this.#disks.read(blob.digest, this.#worker)) await this.write(blob)
      else missing.push(blob.digest)
    }
    return missing
  }

  /** Like `obtain`, for a copy that nothing waits for. */
  async obtainOptional(blobs: readonly BlobRef[]): Promise<Digest[]> {
    const { counts } = this.#disks
    const lacking = new Map(
      blobs.flatMap(({ digest, size }) => (this.store.use(digest) ? [] : [[digest, size]])),
    )
    const sizeBytes = lacking.values().reduce((sum, size) => sum + size, 0)
    using allowance = this.store.manager.optionalShare.open()
    await allowance.add(sizeBytes, this.#lifetime.signal).catch((error: unknown) => {
      counts.refusedCopies += 1
      throw error
    })
    const { usedBytes, quotaBytes = 0 } = this.store.space()
    const excessBytes = usedBytes + this.#optionalBytes + sizeBytes - quotaBytes
    this.#sim.check(
      sizeBytes === 0 || excessBytes <= quotaBytes / 10,
      `optional copies evict ${excessBytes} bytes on ${this.#worker.machine.name}`,
    )
    counts.optionalCopies += 1
    this.#optionalBytes += sizeBytes
    using _ = { [Symbol.dispose]: () => void (this.#optionalBytes -= sizeBytes) }
    return await this.obtain(blobs)
  }

  write(blob: BlobRef): Promise<void> {
    const { clock, dice } = this.#sim
    return this.store.put(blob, () =>
      sleep(clock, dice.between(1, 20) + Math.ceil(blob.size / BYTES_PER_MS)),
    )
  }

  untilRoom(sizeBytes: number, signal: AbortSignal): Promise<void> {
    const areLeasesFinal = () => this.#syncRetainers()
    const deps = { clock: this.#sim.clock, store: this.store, areLeasesFinal }
    return waitForStoreSpace(deps, sizeBytes, signal)
  }

  /** Returns whether no retainer ends while the builds wait for space. */
  async #syncRetainers(): Promise<boolean> {
    const { clock, dice } = this.#sim
    this.#disks.watch.forget(this.#worker)
    await sleep(clock, dice.between(1, 30))
    const { owner } = this.#sim
    if (this.#lifetime.signal.aborted || owner?.isLinkedTo(this.#worker) !== true) return false
    return (await owner.retainers?.sync(this.#worker)) === true
  }

  async #pushToStore(entries: readonly Entry[]) {
    let problem = NO_STORE_NODE_MESSAGE
    for (const to of this.#disks.storesFor(this.#worker))
      try {
        // As in upload-handlers.ts.
        using _ = to.store.retainers.use(
          blobsOf(entries).map((blob) => ({ ...blob, kind: 'file' })),
        )
        for (const blob of blobsOf(entries)) {
          if (!this.store.use(blob.digest)) throw new Error('the blob is gone')
          await to.write(blob)
        }
        return []
      } catch (error) {
        problem = messageOf(error)
      }
    return failedCopiesOf(entries, problem)
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort(new Error('the node was killed'))
    this.#stack.dispose()
  }
}
