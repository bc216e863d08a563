/** Averages the samples of a build's load, and sums them up for its history. Pure; the simulated workers use it too. */
import { runsIn, type CompilerPlan, type PlannedBuild } from './compiler-plan.ts'
import type { CompilerWait } from '../../wire/work/build-load.ts'

/** Interval between the loads that a build reports. */
const WINDOW_MS = 1_000

/** The load of a running build during one interval. */
export interface MeasuredLoad {
  readonly cpus: number
  readonly cpuMs: number
  /** The CPUs that it would use if none of its compilers were paused for lack of one. */
  readonly wantedCpus: number
  /** The CPUs that its processes other than compilers use or wait for. */
  readonly otherCpus: number
  readonly memoryBytes: number
  /** The memory that it needs if only one of its compilers runs. */
  readonly neededBytes: number
  readonly running: number
  readonly paused: number
  readonly waitsFor?: CompilerWait | undefined
}

/** The parallel work of a build that has ended. */
export interface ParallelWork {
  readonly cpuMs: number
  /** The most processes or threads that it had at once. */
  readonly width: number
  /** The peak of its memory with only its largest compiler. Absent if it never had two compilers at once. */
  readonly neededBytes?: number | undefined
  /** How much sooner it would have ended if no compiler had waited for a CPU, and for memory. */
  readonly cpuWaitMs: number
  readonly memoryWaitMs: number
  /** The part of `cpuMs` in which gcc or clang compiled on this machine. */
  readonly compileCpuMs: number
  /** The most CPUs that its processes other than compilers wanted for two intervals in a row. */
  readonly otherCpusMax: number
}

export interface LoadSample {
  readonly build: PlannedBuild
  readonly plan: CompilerPlan
  /** The number of its compiles that run on other workers. */
  readonly awayCount?: number
  /** The build's CPU time so far, and the part of it in which gcc or clang compiled. */
  readonly cpuMs: number
  readonly compileCpuMs?: number
  readonly width: number
}

export class BuildLoadMeter {
  #sampledAtMs: number
  #window: { atMs: number; cpuMs: number; wantedMs: number; otherMs: number }
  #cpuMs = 0
  #compileCpuMs = 0
  #otherCpus = { last: 0, max: 0 }
  #width = 0
  #neededBytes = 0
  #hadTwoCompilers = false
  readonly #waitMs = { cpu: 0, memory: 0 }

  constructor(nowMs: number) {
    this.#sampledAtMs = nowMs
    this.#window = { atMs: nowMs, cpuMs: 0, wantedMs: 0, otherMs: 0 }
  }

  /** Undefined if the build has ended before its first sample. */
  get total(): ParallelWork | undefined {
    if (this.#width === 0) return undefined
    return {
      cpuMs: Math.round(this.#cpuMs),
      width: this.#width,
      ...(this.#hadTwoCompilers && { neededBytes: Math.round(this.#neededBytes) }),
      cpuWaitMs: Math.round(this.#waitMs.cpu),
      memoryWaitMs: Math.round(this.#waitMs.memory),
      compileCpuMs: Math.round(this.#compileCpuMs),
      otherCpusMax: this.#otherCpus.max,
    }
  }

  /** Leaves out the time since the last sample, in which the whole build was paused. */
  skip(nowMs: number): void {
    this.#sampledAtMs = nowMs
  }

  /** Adds a sample for the time since the last one. Returns the load once per interval. */
  add(
    { build, plan, cpuMs, compileCpuMs = 0, width, awayCount = 0 }: LoadSample,
    nowMs: number,
  ): MeasuredLoad | undefined {
    const { compilers, otherCpus, memoryBytes } = build
    const { waitsFor } = plan
    const running = plan.runningCount + plan.turns.size
    const forMs = nowMs - this.#sampledAtMs
    const paused = compilers.length - running
    let [busyCpus, compilerBytes, pausedBytes, largestBytes] = [otherCpus, 0, 0, 0]
    for (const [at, compiler] of compilers.entries()) {
      if (runsIn(plan, at)) {
        busyCpus += compiler.cpus
        compilerBytes += compiler.memoryBytes
      } else pausedBytes += compiler.memoryBytes
      largestBytes = Math.max(largestBytes, compiler.memoryBytes)
    }
    const otherBytes = Math.max(0, memoryBytes - compilerBytes - pausedBytes)
    const lacksMemory = waitsFor === 'memory' || waitsFor === 'memory-limit'
    if (paused > 0)
      this.#waitMs[lacksMemory ? 'memory' : 'cpu'] +=
        (forMs * paused) / (paused + busyCpus + awayCount)
    this.#sampledAtMs = nowMs
    this.#cpuMs = Math.max(this.#cpuMs, cpuMs)
    this.#compileCpuMs = compileCpuMs
    this.#width = Math.max(this.#width, width, 1)
    this.#neededBytes = Math.max(this.#neededBytes, otherBytes + largestBytes)
    this.#hadTwoCompilers ||= compilers.length > 1

    const window = this.#window
    window.wantedMs += forMs * (busyCpus + (lacksMemory ? 0 : paused))
    window.otherMs += forMs * otherCpus
    const windowMs = nowMs - window.atMs
    if (windowMs < WINDOW_MS) return undefined
    this.#window = { atMs: nowMs, cpuMs: this.#cpuMs, wantedMs: 0, otherMs: 0 }
    const { last, max } = this.#otherCpus
    const other = window.otherMs / windowMs
    this.#otherCpus = { last: other, max: Math.max(max, Math.min(last, other)) }
    const oneCompilerBytes = running === 0 ? 0 : Math.max(largestBytes, build.compilerBytes)
    return {
      cpus: (this.#cpuMs - window.cpuMs) / windowMs,
      cpuMs: Math.round(this.#cpuMs),
      wantedCpus: window.wantedMs / windowMs,
      otherCpus: other,
      memoryBytes: Math.round(memoryBytes),
      neededBytes: Math.round(Math.min(memoryBytes, otherBytes + pausedBytes) + oneCompilerBytes),
      running,
      paused,
      waitsFor,
    }
  }
}
