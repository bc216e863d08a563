/** The coordinator's retainers on the simulated nodes, wired as in src/node/coordinator/wiring/blob-components.ts. */
import { sleep } from '../../../src/base/clock.ts'
import { keepBlobs } from '../../../src/node/blobs/keep-and-check.ts'
import { neededBlobs, optionalBlobs } from '../../../src/node/coordinator/blobs/retained-blobs.ts'
import { RetainerSets } from '../../../src/node/coordinator/blobs/retainer-sets.ts'
import { selfBlockedRequestOf } from '../../../src/scheduler/work/full-workers.ts'
import { HEARTBEAT_MS } from '../../../src/wire/work/work-messages.ts'
import type { SimOwner } from '../sim-owner.ts'
import type { SimWorker } from '../sim-worker.ts'
import type { Simulation } from '../simulation.ts'
import type { SimDisks } from './sim-disks.ts'
import { SILENT } from './sim-store.ts'

const NEVER = new AbortController().signal

export class OwnerRetainers {
  readonly #sim: Simulation
  readonly #disks: SimDisks
  readonly #owner: SimOwner
  readonly #sets: RetainerSets
  /** The nodes whose last message was lost. */
  readonly #unreached = new Set<SimWorker>()

  constructor(sim: Simulation, disks: SimDisks, owner: SimOwner) {
    this.#sim = sim
    this.#disks = disks
    this.#owner = owner
    const { clock, dice } = sim
    const { state } = owner.scheduler
    this.#sets = new RetainerSets({
      clock,
      log: SILENT,
      held: () => [
        ['requests', disks.without === 'requests' ? [] : neededBlobs(state)],
        ['clients', this.#forClients()],
        ['results', optionalBlobs(state)],
      ],
      providersOf: (digest) =>
        disks
          .holdersOf(digest)
          .filter((worker) => owner.isLinkedTo(worker))
          .toSorted((a, b) => Number(b.machine.isStore) - Number(a.machine.isStore))
          .map(({ peerId }) => peerId),
      call: async (peerId, keep) => {
        const worker = sim.workerOf(peerId)
        await sleep(clock, dice.between(1, 30))
        const { storage } = worker
        if (storage !== undefined && owner.isLinkedTo(worker))
          return keepBlobs(storage.store.retainers, 'owner', keep)
        this.#unreached.add(worker)
        throw new Error('the node is not connected')
      },
    })
    this.#beat()
  }

  #forClients() {
    const { downloads } = this.#owner.scheduler
    if (this.#disks.without === 'clients') return []
    return [...downloads.held(), ...downloads.guessed(this.#sim.clock.wallMs())]
  }

  #beat(): void {
    this.#sim.clock.setTimer(HEARTBEAT_MS, () => {
      if (!this.#owner.isAlive) return
      if (this.#sets.isDue) void this.#sets.refresh(NEVER)
      this.#beat()
    })
  }

  /** Answers a node that is about to evict. Returns whether no retainer ends while its builds wait for space. */
  async sync(worker: SimWorker): Promise<boolean> {
    const isFinal =
      selfBlockedRequestOf(this.#owner.scheduler) !== undefined && this.#forClients().length === 0
    const confirm = this.#disks.watch.noteSync(worker)
    this.#unreached.delete(worker)
    await this.#sets.sync(worker.peerId, NEVER)
    if (!this.#unreached.has(worker)) confirm()
    return isFinal
  }
}
