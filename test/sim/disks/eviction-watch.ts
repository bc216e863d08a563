/**
 * Checks each eviction against what the simulation knows to be needed. Pins, blobs in use and the sources of detached
 * requests must always stay. A node cannot know of an output that became needed after it last asked the root.
 */
import { isStepUnfinished } from '../../../src/scheduler/state/model.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { Machine } from '../tree/machine.ts'
import { storedOf, type StoredEntry } from './contents.ts'
import { isUnmatched } from './disk-workload.ts'
import type { SimDisks } from './sim-disks.ts'

/** Entries that must not vanish from the mesh, by the reason. */
type Needed = Map<string, StoredEntry>

interface Asked {
  readonly needed: Needed
  readonly lossCount: number
  /** The run of the node that has asked. */
  readonly storage: Machine['storage']
}

export class EvictionWatch {
  readonly #disks: SimDisks
  readonly #asked = new Map<Machine, Asked>()

  constructor(disks: SimDisks) {
    this.#disks = disks
  }

  /** Only the holds of clients outlast the root and a restart of the node, since a request builds its outputs again. */
  #neededOutputs(hasRestarted = false): Needed {
    const { clients, root, rootRunCount } = this.#disks
    const needed: Needed = new Map()
    const add = (what: string, entry: StoredEntry) =>
      needed.set(`${what}: ${entry.digest.slice(0, 8)}, in run ${rootRunCount} of the root`, entry)
    for (const [id, entry] of clients.awaited())
      add(`an output that the client of ${id} waits for`, entry)
    for (const { wire, steps, inParts } of root.driver.isAlive && !hasRestarted
      ? root.scheduler.state.active
      : []) {
      if (wire.graph.derivations.some(isUnmatched)) continue
      for (const { phase, outputs, isWanted, dependents, hasGivenWay } of steps.values()) {
        // The outputs of a request that cannot go on give way. Only a fault can stop one whose jobs match a node.
        if (hasGivenWay === true && this.#disks.sim.mood === 'rough') continue
        const isNeeded = (isWanted && inParts === undefined) || dependents.some(isStepUnfinished)
        if (phase !== 'done' || !isNeeded) continue
        for (const entry of storedOf(Object.values(outputs ?? {})))
          add(`an output that a request needs, ${wire.id}`, entry)
      }
    }
    return needed
  }

  /** Returns a function to call once the node has the root's answer. */
  noteSync(machine: Machine): () => void {
    const { lossCount } = this.#disks
    const { storage } = machine
    const needed = this.#neededOutputs()
    for (const [reason, { digest }] of needed)
      if (!this.#disks.holdersOf(digest).includes(machine)) needed.delete(reason)
    return () => void this.#asked.set(machine, { needed, lossCount, storage })
  }

  onRemoved(machine: Machine, digest: Digest): void {
    const disks = this.#disks
    const { records, pins } = disks.diskOf(machine)
    const refuse = (what: string): void =>
      disks.sim.check(false, `${machine.name} has evicted ${digest.slice(0, 8)}, ${what}`)
    const isIt = (blob: { readonly digest: Digest }): boolean => blob.digest === digest
    const wasLastCopy = (entry: StoredEntry): boolean => {
      const blobs = disks.contents.blobsOf([entry])
      return (
        blobs.some(isIt) &&
        blobs.every((blob) => isIt(blob) || records.has(blob.digest)) &&
        disks.holdersOf(entry.digest).every(({ name }) => name === 'laptop')
      )
    }
    if (pins.some(isIt)) refuse('a pin')
    if (machine.storage?.inUse.values().some((blobs) => blobs.some(isIt))) refuse('a blob in use')
    for (const [id, entry] of disks.clients.entrusted())
      if (wasLastCopy(entry) && !disks.destroyed.has(entry.digest))
        refuse(`the last copy of a source of ${id}`)
    const asked = this.#asked.get(machine)
    if (asked?.lossCount !== disks.lossCount) return
    for (const [reason, entry] of asked.needed)
      if (wasLastCopy(entry) && this.#neededOutputs(asked.storage !== machine.storage).has(reason))
        refuse(`the last copy of ${reason}`)
  }
}
