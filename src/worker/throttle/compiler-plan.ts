/**
 * Decides how many compilers of each build run. Pure; the benchmark's simulated workers use it too.
 *
 * Each build runs its first compiler. Further ones get the CPUs of its allotment, and then a share of the idle CPUs,
 * as long as the memory that all running compilers are expected to grow to is free.
 */
import type { CompilerWait } from '../../wire/work/build-load.ts'

/** The part of a build's memory limit that compilers may fill. The rest is for what changes between two plans. */
export const MEMORY_FILL = 0.9
/** A compiler that is larger than the build's earlier ones is expected to grow by this factor. */
const GROWTH_FACTOR = 2
/** Other processes take a CPU from compilers once they use this much of it, so that rounding idles no CPU. */
const CPU_IN_USE = 0.75

/** The CPUs and memory that all builds of a worker may use together. */
export interface BuildCapacity {
  readonly cpus: number
  readonly memoryBytes: number
}

/** A compiler or linker that runs or is paused. One that waits for another process is left out. */
export interface PlannedCompiler {
  /** The CPUs that it uses while it runs: at least 1. */
  readonly cpus: number
  readonly memoryBytes: number
  /** The resources whose lack may pause this compiler. Under a timeout, it is paused only for memory. */
  readonly pausedBy: 'any' | 'memory' | 'none'
}

export interface PlannedBuild {
  readonly allotted: number
  /** Whether the build must stay within its allotment even if CPUs are idle. */
  readonly isHard: boolean
  /** The CPUs that its other processes use. */
  readonly otherCpus: number
  /** The memory of all its processes. */
  readonly memoryBytes: number
  readonly memoryLimitBytes: number | undefined
  /** The memory that its recent compilers have reached. */
  readonly compilerBytes: number
  /** In the order in which they run: by `pausedBy` (none, memory, any), and then the oldest first. */
  readonly compilers: readonly PlannedCompiler[]
}

export interface CompilerPlan {
  /** The first compilers of the build run, and the others are paused. */
  readonly runningCount: number
  /** Undefined if none is paused. */
  readonly waitsFor: CompilerWait | undefined
}

interface Share {
  readonly build: PlannedBuild
  runningCount: number
  cpus: number
  /** The memory that is left below the build's own limit. */
  freeBytes: number
  waitsFor: CompilerWait | undefined
}

const expectedBytesOf = (memoryBytes: number, compilerBytes: number): number =>
  memoryBytes <= compilerBytes ? compilerBytes : GROWTH_FACTOR * memoryBytes

const wholeCpus = (cpus: number): number => Math.floor(cpus + 1 - CPU_IN_USE)

/** Returns a plan for each build. `freeBytes` is the memory that the builds may take beyond what they have. */
export function planCompilers(
  machine: { readonly cpus: number; readonly freeBytes: number },
  builds: readonly PlannedBuild[],
): CompilerPlan[] {
  // A build that runs more than its allotment of other processes does not take CPUs that are allotted to others.
  let idleCpus = machine.cpus - wholeCpus(builds.reduce((sum, { otherCpus }) => sum + otherCpus, 0))
  let { freeBytes } = machine
  const shares = builds.map((build): Share => ({
    build,
    runningCount: 0,
    cpus: wholeCpus(build.otherCpus),
    freeBytes: (build.memoryLimitBytes ?? Infinity) * MEMORY_FILL - build.memoryBytes,
    waitsFor: undefined,
  }))

  const admitNext = (share: Share, next: PlannedCompiler): void => {
    const { build } = share
    const growthBytes = expectedBytesOf(next.memoryBytes, build.compilerBytes) - next.memoryBytes
    if (share.runningCount > 0 && next.pausedBy !== 'none') {
      const hasCpu = share.cpus < build.allotted || (!build.isHard && idleCpus > 0)
      if (next.pausedBy === 'any' && !hasCpu) share.waitsFor = build.isHard ? 'policy' : 'cpus'
      else if (growthBytes > share.freeBytes) share.waitsFor = 'memory-limit'
      else if (growthBytes > freeBytes) share.waitsFor = 'memory'
      if (share.waitsFor !== undefined) return
    }
    share.runningCount += 1
    share.cpus += next.cpus
    share.freeBytes -= growthBytes
    idleCpus -= next.cpus
    freeBytes -= growthBytes
  }

  for (;;) {
    const share = neediest(shares)
    const next = share && nextOf(share)
    if (share === undefined || next === undefined) break
    admitNext(share, next)
  }
  return shares.map(({ runningCount, waitsFor }) => ({ runningCount, waitsFor }))
}

const nextOf = ({ build, runningCount, waitsFor }: Share): PlannedCompiler | undefined =>
  waitsFor === undefined ? build.compilers[runningCount] : undefined

/** Returns the build whose next compiler is decided first. The oldest build wins a tie. */
function neediest(shares: readonly Share[]): Share | undefined {
  let best: Share | undefined
  let bestRank = Infinity
  for (const share of shares) {
    const next = nextOf(share)
    if (next === undefined) continue
    // Compilers that run anyway come first, so that the others get only what those leave.
    const isCertain = share.runningCount === 0 || next.pausedBy === 'none'
    const rank = isCertain
      ? -2
      : next.pausedBy === 'memory'
        ? -1
        : share.cpus / share.build.allotted
    if (rank >= bestRank) continue
    best = share
    bestRank = rank
  }
  return best
}
