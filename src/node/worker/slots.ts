/**
 * Divides the processors of a machine among the builds of the mesh and the local builds (`mesh jobserver`), and limits
 * what the node offers to what is left.
 *
 * A policy keeps the machine for its owner, so it does not limit local builds, which are the owner's. A number set with
 * `mesh slots` limits both.
 */
import type { Worker } from '../../build/worker.ts'
import type { PolicyWire } from '../../wire/machines/policy.ts'
import type { Resources } from '../../wire/work/work-messages.ts'
import type { TakerPool } from './local-takers.ts'
import type { PolicyKeeper } from './policy-keeper.ts'

export interface SlotsDeps {
  readonly keeper: Pick<PolicyKeeper, 'decision' | 'note'>
  readonly takers: TakerPool
  /** Of the whole machine. */
  readonly capacity: () => Resources
  readonly worker: Pick<Worker, 'setSlots' | 'buildCount'>
  /** Called when `offered` has changed. */
  readonly onChange: () => void
}

export class Slots {
  readonly #deps: SlotsDeps
  /** What the policy and local builds leave to builds of the mesh. */
  #limit: Pick<Resources, 'cpus' | 'memoryBytes'> | undefined

  constructor(deps: SlotsDeps) {
    this.#deps = deps
    deps.takers.follow(() => this.#divide())
    this.refresh()
  }

  /** For builds of the mesh. */
  get offered(): Resources {
    const capacity = this.#deps.capacity()
    if (this.#limit === undefined) return capacity
    return {
      ...capacity,
      cpus: Math.min(capacity.cpus, this.#limit.cpus),
      memoryBytes: Math.min(capacity.memoryBytes, this.#limit.memoryBytes),
    }
  }

  /** The reason for `offered`, for people. */
  get note(): PolicyWire {
    const { keeper, takers } = this.#deps
    const { note } = keeper
    if (takers.taken === 0) return note
    const reason = `${note.reason}; local builds have ${takers.taken}`
    return { ...note, cpus: this.#left, reason: reason.slice(0, 512).toWellFormed() }
  }

  /** To be called after each new decision of the policy, and when a build of the mesh begins or ends. */
  refresh(): void {
    const { keeper, takers, worker } = this.#deps
    takers.setPool(this.#whole, Math.min(worker.buildCount, keeper.decision.cpus))
    this.#divide()
  }

  /** Processors for builds of either kind. */
  get #whole(): number {
    const { decision } = this.#deps.keeper
    return decision.cause === 'person' ? decision.cpus : this.#deps.capacity().cpus
  }

  /** Processors for builds of the mesh. */
  get #left(): number {
    const free = Math.max(0, this.#whole - this.#deps.takers.taken)
    return Math.min(this.#deps.keeper.decision.cpus, free)
  }

  #divide(): void {
    const { keeper, capacity, worker, onChange } = this.#deps
    const { memoryBytes } = keeper.decision
    const cpus = this.#left
    // Without a limit here, the allotments of the scheduler are the only ones.
    worker.setSlots(cpus >= capacity().cpus ? undefined : cpus)
    const before = this.#limit
    if (before?.cpus === cpus && before.memoryBytes === memoryBytes) return
    this.#limit = { cpus, memoryBytes }
    onChange()
  }
}
