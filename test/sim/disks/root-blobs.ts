/** What one run of the root does for blobs, wired as in src/node/coordinator/wiring/blob-components.ts. */
import { sleep } from '../../../src/base/clock.ts'
import { keepBlobs } from '../../../src/node/blobs/keep-and-check.ts'
import {
  RemoteBlobCopier,
  type SendCopyCommand,
} from '../../../src/node/coordinator/blobs/blob-copier.ts'
import { BlobEffectRunner } from '../../../src/node/coordinator/blobs/blob-effects.ts'
import { RequestSourceReplicator } from '../../../src/node/coordinator/blobs/request-sources.ts'
import { heldBlobs } from '../../../src/node/coordinator/blobs/retained-blobs.ts'
import { inKeepingOrder, RetainerSets } from '../../../src/node/coordinator/blobs/retainer-sets.ts'
import type { Scheduler } from '../../../src/scheduler/scheduler.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import { HEARTBEAT_MS } from '../../../src/wire/work/work-messages.ts'
import type { Driver } from '../tree/driver.ts'
import type { Machine } from '../tree/machine.ts'
import { storedOf } from './contents.ts'
import type { NodeStorage } from './node-storage.ts'
import type { SimDisks } from './sim-disks.ts'
import { SILENT } from './sim-store.ts'

const NEVER = new AbortController().signal

export class RootBlobs {
  readonly driver: Driver
  readonly effects: BlobEffectRunner
  readonly sources: RequestSourceReplicator
  readonly #disks: SimDisks
  readonly #sets: RetainerSets
  /** The nodes that have announced their blobs to this run. */
  readonly #known = new Set<Machine>()

  constructor(disks: SimDisks, driver: Driver, { replicator, signal }: NodeStorage) {
    this.#disks = disks
    this.driver = driver
    const { sim } = disks
    const { clock, dice } = sim
    const recordOf = (peerId: string) => this.#present(peerId)?.record
    const isStore = (peerId: string) => this.#present(peerId)?.spec.isStore === true
    const move: SendCopyCommand = async (peerId, call, limit) => {
      // Some copies take longer than a request waits for replicas.
      if (dice.chance(0.03)) await sleep(clock, dice.between(5_000, 90_000), limit)
      const storage = await this.#reach(peerId, limit)
      if (call.method === 'pull') return storage.pull(call)
      return { ok: false, bytes: 0, message: 'a push cannot do more, since no node is behind NAT' }
    }
    const providersOf = (digest: Digest) => this.providersOf(digest)
    const copier = new RemoteBlobCopier({ recordOf, providersOf, onCopied() {}, carry: move })
    this.sources = new RequestSourceReplicator({
      driver,
      replicator,
      copier,
      move,
      mirroredInputs: { needsNoCopy: () => false, supply: async () => undefined },
      hold: (peerId) => this.#sets.sync(peerId, NEVER),
      isStore,
      signal,
    })
    this.effects = new BlobEffectRunner({
      clock,
      log: SILENT,
      recordOf,
      replicator,
      copier,
      apply: (event) => driver.apply(event),
      awaitsOffline: () => clock.nowMs() < driver.scheduler.recoveringUntilMs,
      check: async (peerId, entries, limit) => {
        await this.#reach(peerId, limit)
        const digests = storedOf(entries).map(({ digest }) => digest)
        return { held: digests.filter((digest) => providersOf(digest).includes(peerId)) }
      },
    })
    this.#sets = new RetainerSets({
      clock,
      log: SILENT,
      isRoot: true,
      held: () =>
        heldBlobs(driver.scheduler, [
          ['clients', driver.scheduler.downloads.guessed(clock.wallMs())],
        ]).filter(([holder]) => (holder === 'downloads' ? 'clients' : holder) !== disks.without),
      providersOf: (digest) =>
        inKeepingOrder(providersOf(digest), (peerId) => !!recordOf(peerId), isStore),
      call: async (peerId, keep, limit) => {
        const { store } = await this.#reach(peerId, limit)
        return keepBlobs(store.retainers, 'root', keep, store)
      },
    })
    this.#beat()
  }

  get scheduler(): Scheduler {
    return this.driver.scheduler
  }

  /** Returns the nodes that have the whole entry, as far as this run knows. Some may be offline. */
  providersOf(digest: Digest): string[] {
    return this.#disks.disksWith(digest).flatMap((machine) => {
      // The journal names the client that has a request's sources.
      if (!this.#disks.small.includes(machine) || this.#disks.isLinked(machine))
        this.#known.add(machine)
      return this.#known.has(machine) ? [machine.peerId] : []
    })
  }

  /** Returns the machine if the root believes it to be connected. */
  #present(peerId: string): Machine | undefined {
    const { nodes, members } = this.scheduler
    const isPresent = nodes.get(peerId)?.connected === true || members.of(peerId) !== undefined
    return this.driver.isAlive && isPresent ? this.#disks.sim.machineBy(peerId) : undefined
  }

  /** Returns the node's store after the delay of a message. A call to a silent node lasts until the root notices. */
  async #reach(peerId: string, limit: AbortSignal): Promise<NodeStorage> {
    const { clock, dice } = this.#disks.sim
    await sleep(clock, dice.between(1, 30))
    for (let machine = this.#present(peerId); machine; machine = this.#present(peerId)) {
      if (machine.storage !== undefined && this.#disks.isLinked(machine)) return machine.storage
      await sleep(clock, 1_000, limit)
    }
    throw new Error('the node is not connected')
  }

  #beat(): void {
    this.#disks.sim.clock.setTimer(HEARTBEAT_MS, () => {
      if (!this.driver.isAlive) return
      if (this.#sets.isDue) void this.#sets.refresh(NEVER)
      this.sources.compare()
      this.#beat()
    })
  }

  /** Answers a node that is about to evict. */
  async sync(machine: Machine): Promise<void> {
    const confirm = this.#disks.watch.noteSync(machine)
    if (await this.#sets.sync(machine.peerId, NEVER)) confirm()
  }
}
