/** Adds up the CPU time that the workers have offered and that jobs have used. Volatile. */
import { acceptsLeases } from './kinds.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Attempt, FarmTime } from '../state/model.ts'
import type { BuildLoad } from '../../wire/work/build-load.ts'
import type { AttemptMeasurements, Usage } from '../../wire/jobs/result.ts'

/** How long a count of the workers' CPUs is used, unless a node comes or goes. */
const COUNT_MS = 1_000

export class FarmMeter {
  readonly #context: SchedulerContext
  #counted = { cpus: 0, allotted: 0, atMs: -Infinity, fleetVersion: -1 }
  #readAtMs = 0
  #offeredMs = 0
  #allottedMs = 0
  #usedMs = 0

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Returns the sums so far. Call it every few seconds while jobs run, since the workers' CPUs change. */
  read(): FarmTime {
    const { eventTime, marks, nodes } = this.#context
    const { nowMs } = eventTime
    const before = this.#counted
    const { fleetVersion } = marks
    if (fleetVersion !== this.#counted.fleetVersion || nowMs - this.#counted.atMs >= COUNT_MS) {
      let [cpus, allotted] = [0, 0]
      for (const node of nodes.values()) {
        if (!acceptsLeases(node) && !(node.connected && node.attempts.size > 0)) continue
        cpus += node.bundle?.cpus.total ?? node.capacity.cpus
        allotted += node.bundle?.cpus.busy ?? Math.min(node.allocated.cpus, node.capacity.cpus)
      }
      this.#counted = { cpus, allotted, atMs: nowMs, fleetVersion }
    }
    // The count at a submission is taken before its jobs are placed, so the higher one stands for the time in between.
    const allottedSince = Math.min(before.cpus, Math.max(before.allotted, this.#counted.allotted))
    this.#offeredMs += before.cpus * (nowMs - this.#readAtMs)
    this.#allottedMs += allottedSince * (nowMs - this.#readAtMs)
    this.#readAtMs = nowMs
    const [offeredMs, allottedMs, usedMs] = [this.#offeredMs, this.#allottedMs, this.#usedMs]
    return { atMs: nowMs, offeredMs, allottedMs, usedMs }
  }

  /** Call before the attempt gets its new load. */
  progressed(attempt: Attempt, load: BuildLoad): void {
    this.#usedMs += Math.max(0, cpuMsOf(load) - cpuMsOf(attempt.load))
  }

  /** Call before the attempt's CPUs are released, which are counted here: short jobs can all end between two sweeps. */
  ended(
    { load, isolation }: Attempt,
    { cpuMs, wallMs }: Usage,
    measured?: AttemptMeasurements,
  ): void {
    this.read()
    // The CPU time of a short build without a sandbox is not measured.
    const usedMs = cpuMs === 0 && isolation === 'host' && load === undefined ? wallMs : cpuMs
    this.#usedMs += Math.max(0, usedMs + (measured?.lending?.movedCpuMs ?? 0) - cpuMsOf(load))
  }
}

const cpuMsOf = (load: BuildLoad | undefined): number =>
  (load?.cpuMs ?? 0) + (load?.lending?.movedCpuMs ?? 0)
