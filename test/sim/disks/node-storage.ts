/** What one run of a node does with its store, wired as in src/node/daemon.ts: downloads, outputs, and offloading. */
import { diskBytesOfAll } from '../../../src/base/blocks.ts'
import { sleep } from '../../../src/base/clock.ts'
import { hasCode, messageOf } from '../../../src/base/errors.ts'
import { failedCopiesOf, NO_STORE } from '../../../src/node/blobs/copy-routes.ts'
import { Replicator } from '../../../src/node/blobs/replicator.ts'
import { DiskOffloadGoal } from '../../../src/node/blobs/disk-offload-goal.ts'
import { waitForStoreSpace } from '../../../src/node/blobs/wait-for-space.ts'
import type { CopyCommand } from '../../../src/node/coordinator/blobs/blob-copier.ts'
import { StoreSpaceMonitor } from '../../../src/node/machine/store-space-monitor.ts'
import type { BlobRef, Digest } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import type { CallStatus } from '../../../src/wire/work/work-messages.ts'
import { tasksOn } from '../../support/tasks.ts'
import type { Machine } from '../tree/machine.ts'
import { storedOf } from './contents.ts'
import type { Holder, SimDisks } from './sim-disks.ts'
import { SILENT, SimStore } from './sim-store.ts'

const BYTES_PER_MS = 20_000

export class NodeStorage implements Disposable {
  readonly store: SimStore
  readonly monitor: StoreSpaceMonitor
  readonly replicator: Replicator
  /** The blobs that this run uses, whether its store knows that or not. */
  readonly inUse = new Set<readonly BlobRef[]>()
  readonly #disks: SimDisks
  readonly #machine: Machine
  readonly #lifetime = new AbortController()
  readonly #stack = new DisposableStack()
  #optionalBytes = 0

  constructor(disks: SimDisks, machine: Machine) {
    this.#disks = disks
    this.#machine = machine
    const { clock, dice } = disks.sim
    const { name } = machine
    const disk = disks.diskOf(machine)
    const tasks = this.#stack.use(tasksOn(clock))
    const store = new SimStore(
      {
        clock,
        tasks,
        disk,
        signal: this.signal,
        listingOf: (digest) => disks.contents.listingOf(digest),
        pins: () => (disks.without === 'pins' ? [] : [...disk.pins]),
        untilDeleted: () => sleep(clock, dice.between(0, 50)),
        onRemoved: (digest, reason) => disks.onRemoved(machine, digest, reason),
      },
      name,
    )
    this.store = store
    this.monitor = new StoreSpaceMonitor(store, name)
    const syncRetainers = () => this.#syncRetainers()
    store.manager.preparation.add(syncRetainers)
    store.manager.shortage.add(syncRetainers)
    const toStore = (entries: readonly Entry[]) => this.#pushToStore(entries)
    const replicator = this.#stack.use(new Replicator({ clock, log: SILENT, tasks, toStore }, name))
    this.replicator = replicator
    if (machine.spec.isStore) return
    const goal = new DiskOffloadGoal({
      log: SILENT,
      store,
      replicator,
      onProblem: (problem) => this.monitor.setProblem(problem),
    })
    this.#stack.defer(() => void goal[Symbol.asyncDispose]())
  }

  /** Aborts when the node is killed. */
  get signal(): AbortSignal {
    return this.#lifetime.signal
  }

  /** Protects entries that have yet to arrive. The contents of a tree are safe only once its listing is there. */
  expect(holder: Holder, entries: readonly Entry[]): Disposable {
    return this.store.retainers.use(this.#disks.without === holder ? [] : storedOf(entries), 'jobs')
  }

  /** A build holds each blob of its outputs, since it stores their listings last. */
  hold(holder: Holder, entries: readonly Entry[]): Disposable {
    const held = new DisposableStack()
    const blobs = this.#disks.contents.blobsOf(entries)
    const files = blobs.map((blob) => ({ ...blob, kind: 'file', executable: false }) as const)
    held.use(this.expect(holder, holder === 'outputs' ? files : entries))
    this.inUse.add(blobs)
    held.defer(() => void this.inUse.delete(blobs))
    return held
  }

  /** Returns the entries that no reachable node has. Throws MESH0503. */
  async obtain(entries: readonly Entry[]): Promise<Digest[]> {
    const missing: Digest[] = []
    for (const entry of storedOf(entries))
      for (const blob of this.#disks.contents.blobsOf([entry])) {
        if (this.store.use(blob.digest)) continue
        if (!this.#disks.read(blob.digest, this.#machine)) {
          missing.push(entry.digest)
          break
        }
        await this.write(blob)
      }
    return missing
  }

  /** Answers the coordinator's command to download entries. */
  async pull({ entries, optional }: Extract<CopyCommand, { method: 'pull' }>): Promise<CallStatus> {
    try {
      using _ = this.store.retainers.use(storedOf(entries))
      const missing = await (optional ? this.#obtainOptional(entries) : this.obtain(entries))
      return { ok: missing.length === 0, bytes: 0, message: missing.join() }
    } catch (error) {
      if (!this.signal.aborted && !hasCode(error, 'MESH0503')) this.#disks.fail(error)
      return { ok: false, bytes: 0, message: messageOf(error), lacksSpace: !this.signal.aborted }
    }
  }

  /** Like `obtain`, for a copy that nothing waits for. */
  async #obtainOptional(entries: readonly Entry[]): Promise<Digest[]> {
    const { counts, contents, sim } = this.#disks
    const blobs = new Map(contents.blobsOf(entries).map((blob) => [blob.digest, blob]))
    const sizeBytes = diskBytesOfAll([
      ...blobs.values().filter(({ digest }) => !this.store.use(digest)),
    ])
    using allowance = this.store.manager.optionalShare.open()
    await allowance.add(sizeBytes, this.signal).catch((error: unknown) => {
      counts.refusedCopies += 1
      throw error
    })
    const { usedBytes, quotaBytes = 0 } = this.store.space()
    const excessBytes = usedBytes + this.#optionalBytes + sizeBytes - quotaBytes
    sim.check(
      sizeBytes === 0 || excessBytes <= quotaBytes / 10,
      `optional copies evict ${excessBytes} bytes on ${this.#machine.name}`,
    )
    counts.optionalCopies += 1
    this.#optionalBytes += sizeBytes
    using _ = { [Symbol.dispose]: () => void (this.#optionalBytes -= sizeBytes) }
    return await this.obtain(entries)
  }

  write(blob: BlobRef): Promise<void> {
    const { clock, dice } = this.#disks.sim
    return this.store.put(blob, () =>
      sleep(clock, dice.between(1, 20) + Math.ceil(blob.size / BYTES_PER_MS)),
    )
  }

  untilRoom(outputs: readonly Entry[], signal: AbortSignal): Promise<void> {
    const deps = { clock: this.#disks.sim.clock, store: this.store }
    return waitForStoreSpace(deps, diskBytesOfAll(this.#disks.contents.blobsOf(outputs)), signal)
  }

  /** A build stores each listing after its contents. Throws MESH0503. */
  async storeOutputs(outputs: readonly Entry[]): Promise<void> {
    for (const blob of this.#disks.contents.blobsOf(outputs).toReversed()) await this.write(blob)
  }

  async #syncRetainers(): Promise<void> {
    const { clock, dice } = this.#disks.sim
    await sleep(clock, dice.between(1, 30))
    if (this.signal.aborted || !this.#disks.isLinked(this.#machine)) return
    await this.#disks.root.sync(this.#machine)
  }

  async #pushToStore(entries: readonly Entry[]) {
    let failure = NO_STORE
    for (const to of this.#disks.storesFor(this.#machine))
      try {
        // As in upload-handlers.ts.
        using _ = to.store.retainers.use(storedOf(entries))
        for (const blob of this.#disks.contents.blobsOf(entries)) {
          if (!this.store.use(blob.digest)) throw new Error('the blob is gone')
          await to.write(blob)
        }
        return []
      } catch (error) {
        failure = { problem: messageOf(error) }
      }
    return failedCopiesOf(entries, failure)
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort(new Error('the node was killed'))
    this.#stack.dispose()
  }
}
