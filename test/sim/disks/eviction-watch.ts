/**
 * Checks each eviction against what the simulation knows to be needed. A node cannot know what became needed after it
 * asked the coordinator, or what is needed while it cannot ask, so neither counts.
 */
import { isStepUnfinished } from '../../../src/scheduler/state/model.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { SimWorker } from '../sim-worker.ts'
import type { Simulation } from '../simulation.ts'
import { blobsOf } from './node-storage.ts'
import type { SimDisks } from './sim-disks.ts'

interface Asked {
  readonly needed: ReadonlyMap<Digest, string>
  readonly lossCount: number
}

export class EvictionWatch {
  readonly #sim: Simulation
  readonly #disks: SimDisks
  readonly #asked = new Map<SimWorker, Asked>()

  constructor(sim: Simulation, disks: SimDisks) {
    this.#sim = sim
    this.#disks = disks
  }

  /** Returns each blob that must not vanish from the mesh, with the reason. */
  #needed(): Map<Digest, string> {
    const needed = new Map(this.#disks.clients.awaited())
    for (const { wire, steps, inParts } of this.#sim.owner?.scheduler.state.active ?? [])
      for (const { derivation, phase, outputs, isWanted, dependents } of steps.values()) {
        const isNeeded = (isWanted && inParts === undefined) || dependents.some(isStepUnfinished)
        if (phase !== 'done' || !isNeeded) continue
        for (const { digest } of blobsOf(Object.values(outputs ?? {})))
          needed.set(digest, `an output that a request needs: ${wire.id} ${derivation.name}`)
      }
    return needed
  }

  forget(worker: SimWorker): void {
    this.#asked.delete(worker)
  }

  /** Returns a function to call once the node has the coordinator's answer. */
  noteSync(worker: SimWorker): () => void {
    const asked = { needed: this.#needed(), lossCount: this.#disks.lossCount }
    return () => void this.#asked.set(worker, asked)
  }

  onRemoved(worker: SimWorker, digest: Digest): void {
    const refuse = (what: string): void =>
      this.#sim.check(false, `${worker.machine.name} has evicted ${digest.slice(0, 8)}, ${what}`)
    const isIt = (blob: { readonly digest: Digest }): boolean => blob.digest === digest
    if (this.#disks.diskOf(worker).pins.some(isIt)) refuse('a pin')
    if (worker.storage?.inUse.values().some((blobs) => blobs.some(isIt))) refuse('a blob in use')
    const asked = this.#asked.get(worker)
    if (asked?.lossCount !== this.#disks.lossCount || !asked.needed.has(digest)) return
    const reason = this.#needed().get(digest)
    if (reason === asked.needed.get(digest) && this.#disks.holdersOf(digest).length === 0)
      refuse(`the last copy of ${reason}`)
  }
}
