/**
 * Divides a machine's CPUs between mesh builds and local builds (`mesh jobserver`), and offers only the remainder.
 *
 * The worker policy protects the workstation's user, so it does not limit that user's local builds. A `mesh slots`
 * override limits both kinds.
 */
import type { Worker } from '../../worker/worker.ts'
import type { SharingPolicyWire } from '../../wire/machines/policy.ts'
import type { Resources } from '../../wire/work/work-messages.ts'
import type { LocalBuildCpuPool } from './local-build-cpu-pool.ts'
import type { PolicyController } from './policy-controller.ts'

export interface WorkerCpuDividerDeps {
  readonly policyController: Pick<PolicyController, 'decision' | 'note'>
  readonly cpuPool: LocalBuildCpuPool
  readonly capacity: () => Resources
  readonly worker: Pick<Worker, 'setCpuLimit' | 'setCapacity' | 'buildCount'>
  readonly onChange: () => void
}

export class WorkerCpuDivider {
  readonly #deps: WorkerCpuDividerDeps
  /** Resources left for mesh builds after the policy and local builds. */
  #limit: Pick<Resources, 'cpus' | 'memoryBytes'> | undefined

  constructor(deps: WorkerCpuDividerDeps) {
    this.#deps = deps
    deps.cpuPool.follow(() => this.#divide())
    this.refresh()
  }

  get offered(): Resources {
    const capacity = this.#deps.capacity()
    if (this.#limit === undefined) return capacity
    return {
      ...capacity,
      cpus: Math.min(capacity.cpus, this.#limit.cpus),
      memoryBytes: Math.min(capacity.memoryBytes, this.#limit.memoryBytes),
    }
  }

  /** Human-readable explanation of `offered`. */
  get note(): SharingPolicyWire {
    const { policyController, cpuPool } = this.#deps
    const { note } = policyController
    if (cpuPool.taken === 0) return note
    const reason = `${note.reason}; local builds have ${cpuPool.taken}`
    return { ...note, cpus: this.#left, reason: reason.slice(0, 512).toWellFormed() }
  }

  /** Redistributes the CPUs. Call after each policy decision, and when a mesh build starts or ends. */
  refresh(): void {
    const { policyController, cpuPool, worker } = this.#deps
    cpuPool.setPool(this.#whole, Math.min(worker.buildCount, policyController.decision.cpus))
    this.#divide()
  }

  /** Total CPUs for local and mesh builds. */
  get #whole(): number {
    const { decision } = this.#deps.policyController
    return decision.cause === 'person' ? decision.cpus : this.#deps.capacity().cpus
  }

  get #left(): number {
    const free = Math.max(0, this.#whole - this.#deps.cpuPool.taken)
    return Math.min(this.#deps.policyController.decision.cpus, free)
  }

  #divide(): void {
    const { policyController, capacity, worker, onChange } = this.#deps
    const { memoryBytes } = policyController.decision
    const cpus = this.#left
    // If all CPUs are available, set no limit, so that only the scheduler's allotments apply.
    worker.setCpuLimit(cpus >= capacity().cpus ? undefined : cpus)
    const before = this.#limit
    this.#limit = { cpus, memoryBytes }
    worker.setCapacity(capacity(), this.offered)
    if (before?.cpus !== cpus || before.memoryBytes !== memoryBytes) onChange()
  }
}
