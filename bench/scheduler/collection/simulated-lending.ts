/** The workers' side of lending in the simulated collection. The production scheduler grants and resizes the mirrors. */
import type { DesiredLending } from '../../../src/scheduler/state/events.ts'
import type { MirrorReport } from '../../../src/wire/work/lending-messages.ts'
import type { LendingCosts, SimulatedBuild, SimulatedProcess } from './simulated-build.ts'

interface Mirror {
  readonly build: SimulatedBuild
  readonly readyAtMs: number
  cpus: number
  /** Oldest first. */
  compiles: SimulatedProcess[]
}

/** The mirrors on one worker. */
export class SimulatedLender {
  readonly #costs: LendingCosts
  readonly #mirrors = new Map<string, Mirror>()

  constructor(costs: LendingCosts) {
    this.#costs = costs
  }

  get report(): MirrorReport[] {
    return [...this.#mirrors.keys()].map((attempt) => ({ attempt }))
  }

  /**
   * Follows the scheduler's list, and gives back the newest compiles beyond what the worker's own builds have left.
   * `buildOf` finds the build of an attempt on any worker.
   */
  follow(
    orders: DesiredLending['mirrors'],
    idle: { cpus: number; memoryBytes: number },
    { nowMs, buildOf }: { nowMs: number; buildOf: (id: string) => SimulatedBuild | undefined },
  ): void {
    for (const { attempt, build: lease } of orders) {
      const build = lease && buildOf(lease.attempt.id)
      const readyAtMs = nowMs + this.#costs.mirrorStartMs
      if (build !== undefined && !this.#mirrors.has(attempt))
        this.#mirrors.set(attempt, { build, readyAtMs, cpus: 0, compiles: [] })
    }
    let { cpus, memoryBytes } = idle
    for (const [id, mirror] of this.#mirrors) {
      const order = orders.find(({ attempt }) => attempt === id)
      const { compileBytes } = mirror.build
      const fitting = Math.floor(Math.min(order?.cpus ?? 0, cpus, memoryBytes / compileBytes))
      mirror.cpus = nowMs < mirror.readyAtMs ? 0 : Math.max(0, fitting)
      mirror.compiles = mirror.compiles.filter(({ awayMs }) => awayMs !== undefined)
      for (const compile of mirror.compiles.splice(mirror.cpus)) mirror.build.takeBack(compile)
      cpus -= mirror.cpus
      memoryBytes -= mirror.cpus * compileBytes
      if (order === undefined) this.#mirrors.delete(id)
    }
  }

  /** Takes compiles from the front of `waiting`, as far as the build's mirror here has free CPUs. */
  take(build: SimulatedBuild, waiting: SimulatedProcess[]): void {
    for (const mirror of this.#mirrors.values()) {
      if (mirror.build !== build) continue
      for (const compile of waiting.splice(0, mirror.cpus - mirror.compiles.length)) {
        build.send(compile)
        mirror.compiles.push(compile)
      }
    }
  }
}
