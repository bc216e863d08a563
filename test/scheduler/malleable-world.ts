/** A simulated world for tests and benchmarks, whose jobs speed up linearly with their CPUs. */
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { World, type WorldNode } from './world.ts'

/** Time resolution of the simulation. */
const STEP_MS = 1_000

export class MalleableWorld {
  readonly world = new World()
  /** Total CPU milliseconds by derivation name. */
  readonly #work = new Map<string, number>()
  /** CPU time and elapsed time so far, by attempt id. */
  readonly #done = new Map<string, { readonly cpuMs: number; readonly forMs: number }>()
  readonly endedAtMs = new Map<string, number>()
  /** Peak number of CPUs in use on any one machine. */
  busyMax = 0

  /** Seeds the estimates as if the derivation had run with `cpus` CPUs. */
  teach(derivation: Derivation, cpuMs: number, cpus: number): void {
    for (let count = 0; count < 3; count += 1)
      this.world.scheduler.state.estimates.learn([derivation], {
        kind: 'done',
        durationMs: cpuMs / cpus,
        memoryBytes: 0,
        diskBytes: 0,
        cpuShare: cpus,
      })
  }

  /** Sets the total CPU time that the derivation needs. */
  setWork({ name }: Derivation, cpuMs: number): void {
    this.#work.set(name, cpuMs)
  }

  /** Runs until all named jobs have ended. Returns false on timeout. */
  run(names: readonly string[], withinMs: number): boolean {
    const endMs = this.world.nowMs + withinMs
    const isDone = (): boolean => names.every((name) => this.endedAtMs.has(name))
    while (!isDone() && this.world.nowMs < endMs) this.step()
    return isDone()
  }

  step(): void {
    this.world.pass(STEP_MS)
    for (const node of this.world.nodes) this.#advance(node)
  }

  #advance(node: WorldNode): void {
    node.take()
    // Snapshot the allotments, because a finishing job's CPUs may be reassigned immediately.
    const runs = [...node.running].map(
      ([attempt, { name }]) => [attempt, name, node.allotments.get(attempt) ?? 1] as const,
    )
    this.busyMax = Math.max(
      this.busyMax,
      runs.reduce((sum, [, , cpus]) => sum + cpus, 0),
    )
    for (const [attempt, name, cpus] of runs) {
      const before = this.#done.get(attempt)
      const done = {
        cpuMs: (before?.cpuMs ?? 0) + cpus * STEP_MS,
        forMs: (before?.forMs ?? 0) + STEP_MS,
      }
      this.#done.set(attempt, done)
      if (done.cpuMs < (this.#work.get(name) ?? STEP_MS)) continue
      const usage = { wallMs: done.forMs, cpuMs: done.cpuMs, maxRssBytes: 1 }
      node.build(attempt, undefined, { usage })
      this.endedAtMs.set(name, this.world.nowMs)
    }
  }
}
