/** Turns the processes of one build into the input of `planCompilers`, and measures that build's load. */
import { TICK_MS } from '../../proc/process-stat.ts'
import { BuildCompilers, type BuildCompiler } from './build-compilers.ts'
import type { CompilerPlan, PlannedBuild } from './compiler-plan.ts'
import { BuildLoadMeter, type MeasuredLoad } from './load-meter.ts'
import { ProcessTree, type BuildProcess } from './process-table.ts'

/** Time over which the CPU use of other processes is averaged, since most of them live for only milliseconds. */
const AVERAGE_MS = 200
/** The memory expected of a build's compilers falls by this factor with each one that stays below it. */
const PEAK_DECAY = 0.95

/** The throttle's view of a running build. */
export interface ThrottleTarget {
  /** The build's first process. Undefined if it runs only one compiler or a virtual machine, and so is not scanned. */
  readonly pid: number | undefined
  readonly memoryLimitBytes: number | undefined
  /** The last sample of its memory, in which shared pages count once. */
  sampledBytes(): number
  /** Its current CPUs. `hasQuota` means that the kernel enforces a hard allotment. */
  share(): {
    readonly allotted: number
    readonly isHard: boolean
    readonly hasQuota: boolean
    readonly isFrozen: boolean
  }
  onLoad(load: MeasuredLoad): void
  /** Called when the build gets its first paused compiler, and when it has none any more. */
  onPaused(hasPaused: boolean): void
}

export interface ScannedBuild extends PlannedBuild {
  readonly compilers: readonly BuildCompiler[]
  readonly cpuMs: number
  readonly width: number
}

export class ThrottledBuild {
  readonly target: ThrottleTarget
  readonly tree: ProcessTree
  readonly compilers: BuildCompilers
  readonly meter: BuildLoadMeter
  #compilerBytes = 0
  #otherCpus = 0
  #scannedAtMs: number
  #hasPaused = false

  constructor(
    target: ThrottleTarget,
    pid: number,
    { nowMs, onLost }: { nowMs: number; onLost: (process: BuildProcess) => void },
  ) {
    this.target = target
    this.tree = new ProcessTree(pid, (process) => {
      this.#exited(process)
      onLost(process)
    })
    this.compilers = new BuildCompilers(this.tree)
    this.meter = new BuildLoadMeter(nowMs)
    this.#scannedAtMs = nowMs
  }

  /** Call once after each scan. */
  read(nowMs: number): ScannedBuild {
    const { allotted, isHard, hasQuota, isFrozen } = this.target.share()
    // The user of a workstation comes before the timeouts of a build.
    const ignoresTimeouts = isHard && !hasQuota
    const compilers = isFrozen ? [] : this.compilers.list(nowMs, { ignoresTimeouts })
    let [cpus, allBytes, forkedBytes, cpuTicks, width] = [0, 0, 0, 0, 0]
    for (const process of this.tree.processes) {
      if (process.kind !== 'compiler' && !isFrozen) cpus += process.cpus
      if (process.childCount === 0) width += process.stat.threadCount
      allBytes += process.memoryBytes
      if (process.stat.codeEnd === process.parent?.stat.codeEnd) forkedBytes += process.memoryBytes
      cpuTicks += process.stat.cpuTicks
    }
    // A fork shares pages with its parent. Only the sample knows how many, but it is older than this scan.
    const sampledBytes = Math.min(allBytes, this.target.sampledBytes())
    const memoryBytes = Math.max(allBytes - forkedBytes, sampledBytes)
    this.#otherCpus +=
      (cpus - this.#otherCpus) * Math.min(1, (nowMs - this.#scannedAtMs) / AVERAGE_MS)
    this.#scannedAtMs = nowMs
    return {
      allotted,
      isHard,
      compilers,
      memoryBytes,
      width,
      otherCpus: this.#otherCpus,
      memoryLimitBytes: this.target.memoryLimitBytes,
      compilerBytes: this.#compilerBytes,
      cpuMs: cpuTicks * TICK_MS,
    }
  }

  /** Reports the plan that was carried out for the result of `read`. */
  measure(build: ScannedBuild, plan: CompilerPlan, nowMs: number): void {
    const load = this.meter.add({ build, plan, cpuMs: build.cpuMs, width: build.width }, nowMs)
    if (load !== undefined) this.target.onLoad(load)
  }

  /** Tells the build whether one of its processes is paused, which a plan does not guarantee. */
  reportPauses(): void {
    const hasPaused = this.tree.processes.values().some(({ isPaused }) => isPaused)
    if (hasPaused !== this.#hasPaused) this.target.onPaused(hasPaused)
    this.#hasPaused = hasPaused
  }

  #exited({ kind, peakBytes }: BuildProcess): void {
    if (kind === 'compiler')
      this.#compilerBytes = Math.max(peakBytes, this.#compilerBytes * PEAK_DECAY)
  }
}
