/** One run of a simulated package: it configures, compiles, links and tests, with the job count that it got at its start. */
import { MIB, type Package } from './packages.ts'

export const STEP_MS = 1_000
/** The CPU time of one compile or test. A small package has shorter ones, down to a step, so that it has about this many. */
const UNIT_MS = 8_000
const UNIT_COUNT = 200
/** The memory of a compiler that has just started, with its shell and driver. */
const STARTED_BYTES = 15 * MIB
const CONFIGURE_BYTES = 50 * MIB
const TEST_BYTES = 100 * MIB

export interface SimulatedProcess {
  readonly isCompiler: boolean
  readonly totalMs: number
  readonly peakBytes: number
  doneMs: number
}

/** A process reaches its peak at the middle of its work. */
export const memoryOf = ({ peakBytes, doneMs, totalMs }: SimulatedProcess): number =>
  STARTED_BYTES + Math.max(0, peakBytes - STARTED_BYTES) * Math.min(1, (2 * doneMs) / totalMs)

interface Phase {
  leftMs: number
  readonly unitMs: number
  readonly isCompiler: boolean
  readonly peakBytes: number
}

export class SimulatedBuild {
  readonly jobs: number
  /** Oldest first. */
  processes: SimulatedProcess[] = []
  cpuMs = 0
  wallMs = 0
  peakBytes = 0
  /** The peak memory of the last compiler that has ended. */
  compilerBytes = 0
  readonly #phases: Phase[]
  #startedCount = 0

  constructor({ serialMs, compileMs, testMs, compileBytes }: Package, jobs: number) {
    const half = { leftMs: serialMs / 2, unitMs: Infinity }
    const unitMs = Math.max(STEP_MS, Math.min(UNIT_MS, (compileMs + testMs) / UNIT_COUNT))
    this.jobs = jobs
    this.#phases = [
      { ...half, isCompiler: false, peakBytes: CONFIGURE_BYTES },
      { leftMs: compileMs, unitMs, isCompiler: true, peakBytes: compileBytes },
      { ...half, isCompiler: true, peakBytes: 3 * compileBytes },
      { leftMs: testMs, unitMs, isCompiler: false, peakBytes: TEST_BYTES },
    ]
    this.#fill(0)
  }

  get isDone(): boolean {
    return this.processes.length === 0
  }
  get memoryBytes(): number {
    return this.processes.reduce((sum, process) => sum + memoryOf(process), 0)
  }

  /** Advances by one step, in which the first `runningCount` processes share `cpus` CPUs. */
  step(runningCount: number, cpus: number): void {
    let spareMs = 0
    for (const process of this.processes.slice(0, runningCount)) {
      process.doneMs += (STEP_MS * cpus) / runningCount
      if (process.doneMs < process.totalMs) continue
      spareMs += process.doneMs - process.totalMs
      if (process.isCompiler) this.compilerBytes = process.peakBytes
    }
    this.cpuMs += STEP_MS * cpus
    this.wallMs += STEP_MS
    this.processes = this.processes.filter(({ doneMs, totalMs }) => doneMs < totalMs)
    this.#fill(spareMs)
    this.peakBytes = Math.max(this.peakBytes, this.memoryBytes)
  }

  /** Starts processes up to the job count. `spareMs` is the CPU time that ended processes have left of their last step. */
  #fill(spareMs: number): void {
    while (this.processes.length === 0 && (this.#phases[0]?.leftMs ?? 1) <= 0) this.#phases.shift()
    const [phase] = this.#phases
    if (phase === undefined) return
    // A serial phase cannot use the time that several processes have left.
    const usedMs = phase.unitMs === Infinity ? Math.min(spareMs, STEP_MS / 2) : spareMs
    if (phase.leftMs > usedMs + STEP_MS) phase.leftMs -= usedMs
    while (phase.leftMs > 0 && this.processes.length < this.jobs) {
      // Units of 0.5 to 1.5 times the usual length, so that they do not run in lockstep.
      const length = 0.5 + ((this.#startedCount++ * 0.618) % 1)
      const totalMs = Math.min(phase.leftMs, phase.unitMs * length)
      phase.leftMs -= totalMs
      this.processes.push({
        isCompiler: phase.isCompiler,
        peakBytes: phase.peakBytes,
        totalMs,
        doneMs: 0,
      })
    }
  }
}

/** Divides `cpus` in proportion to the weights, and passes on what exceeds a demand, as the kernel's scheduler does. */
export function divideByWeight(
  cpus: number,
  parts: readonly { readonly weight: number; readonly demand: number }[],
): number[] {
  const given = parts.map(() => 0)
  let [leftCpus, leftWeight] = [cpus, parts.reduce((sum, { weight }) => sum + weight, 0)]
  const order = [...parts.entries()].toSorted(
    ([, a], [, b]) => a.demand / a.weight - b.demand / b.weight,
  )
  for (const [at, { weight, demand }] of order) {
    const share = Math.min(demand, (leftCpus * weight) / leftWeight)
    given[at] = share
    leftCpus -= share
    leftWeight -= weight
  }
  return given
}
