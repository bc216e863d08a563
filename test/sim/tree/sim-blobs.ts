/** Blobs that have places and routes, but no size: they can be lost, or be out of a worker's reach. */
import type { Digest } from '../../../src/wire/core/digest.ts'
import { blobOf } from '../../../src/wire/core/tree.ts'
import type { ActionResult } from '../../../src/wire/jobs/result.ts'
import type { Machine } from './machine.ts'
import { Places } from './places.ts'
import type { TreeSimulation } from './tree-simulation.ts'

export class SimBlobs {
  readonly places = new Places()
  /** `unreached` counts inputs that existed, but did not reach a worker. */
  readonly counts = { copies: 0, unreached: 0 }
  readonly #sim: TreeSimulation
  readonly #made: Digest[] = []

  constructor(sim: TreeSimulation) {
    this.#sim = sim
  }

  onBuilt({ peerId }: Machine, { outputs }: ActionResult): void {
    for (const { digest } of Object.values(outputs).flatMap((entry) => blobOf(entry) ?? [])) {
      this.places.add(digest, peerId)
      this.#made.push(digest)
    }
  }

  /** Transfers the blob to the machine, directly or through a store. Returns false if there is no route. */
  bring(digest: Digest, { peerId }: Machine): boolean {
    if (this.places.has(digest, peerId)) return true
    const linked = this.#sim.machines.filter(isLinked)
    const hasHub = linked.some(({ spec }) => spec.isStore && spec.isDialable)
    const hasRoute = linked.some(
      (other) => this.places.has(digest, other.peerId) && (other.isDialable || hasHub),
    )
    if (hasRoute) this.places.add(digest, peerId)
    return hasRoute
  }

  /** Returns whether the node has all the blobs afterwards. */
  copy(digests: readonly Digest[], to: string): boolean {
    const machine = this.#linked(to)
    const isDone = machine !== undefined && digests.every((digest) => this.bring(digest, machine))
    if (isDone) this.counts.copies += 1
    return isDone
  }

  /** Returns those of the nodes that answer that they have the blob. */
  confirm(digest: Digest, peerIds: readonly string[]): string[] {
    const holders = peerIds.filter(
      (peerId) => this.#linked(peerId) !== undefined && this.places.has(digest, peerId),
    )
    if (holders.length > 0) this.counts.unreached += 1
    return holders
  }

  #linked(peerId: string): Machine | undefined {
    const machine = this.#sim.machineBy(peerId)
    return machine?.peerId === peerId && isLinked(machine) ? machine : undefined
  }

  /** Removes a few outputs from all their holders. */
  loseSome(): void {
    const { dice } = this.#sim
    for (let count = dice.between(1, 3); count > 0 && this.#made.length > 0; count -= 1) {
      // Prefer the newest blob, which is likely to be needed next.
      const digest = dice.chance(0.5) ? this.#made.at(-1) : dice.pick(this.#made)
      if (digest !== undefined && this.places.lose(digest))
        this.#sim.trace(() => `lose ${digest.slice(0, 8)}`)
    }
  }
}

/** Whether the machine runs, and has a parent or coordinates in place of one. */
const isLinked = ({ process }: Machine): boolean =>
  process !== undefined && (process.uplink?.isUp !== false || process.uplink.isTop)
