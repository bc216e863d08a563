/** Selects the compilers of a build that may be paused or resumed, and puts them in the order in which they run. */
import { readShortFile } from '../../proc/process-stat.ts'
import type { PlannedCompiler } from './compiler-plan.ts'
import type { BuildProcess, ProcessTree } from './process-table.ts'
import { hasTimeout, waitsWithTimeout } from './timed-waits.ts'
import { fieldIn } from '../../proc/proc-fields.ts'

/** How long it is believed that a process has a timeout on its children, and that it has none. */
const TIMED_MS = 1_000
const UNTIMED_MS = 200
/** Interval between checks of a paused compiler for signals. */
const SIGNALS_MS = 500
const ORDER = { none: 0, memory: 1, any: 2 } as const

export interface BuildCompiler extends PlannedCompiler {
  readonly process: BuildProcess
  /** Its start, or that of the compiler that waits for it, whose memory is freed only after this one has ended. */
  readonly sinceTicks: number
}

export class BuildCompilers {
  readonly #tree: ProcessTree
  readonly #unpausable = new WeakSet<BuildProcess>()
  readonly #timeouts = new WeakMap<BuildProcess, { hasOne: boolean; untilMs: number }>()
  readonly #signalsDueAtMs = new WeakMap<BuildProcess, number>()

  constructor(tree: ProcessTree) {
    this.#tree = tree
  }

  /** Records that the process cannot be paused, for example because the build traces it. */
  exempt(process: BuildProcess): void {
    this.#unpausable.add(process)
  }

  /**
   * Lists the compilers that run or are paused. One that sleeps or has started another compiler is left out, since it may
   * wait for a paused one. With `ignoresTimeouts`, a compiler under a timeout is like any other.
   */
  list(nowMs: number, { ignoresTimeouts }: { readonly ignoresTimeouts: boolean }): BuildCompiler[] {
    const active: BuildProcess[] = []
    const watchdogs = new Set<BuildProcess | undefined>()
    for (const process of this.#tree.processes) {
      if (process.kind === 'compiler' && process.cpus > 0) active.push(process)
      // A script's timeout is `sleep 10` or `(sleep 10; kill $pid) &`.
      if (process.kind === 'sleep') watchdogs.add(process.parent).add(process.parent?.parent)
    }
    const countsBelow = new Map<BuildProcess, number>()
    for (const process of active)
      for (const each of ancestorsOf(process))
        countsBelow.set(each, (countsBelow.get(each) ?? 0) + 1)
    const leaves = active.filter((process) => process.isPaused || !countsBelow.has(process))

    const isTimed = (process: BuildProcess): boolean => {
      for (const each of ancestorsOf(process)) {
        // A timeout on all of a build tool's work does not depend on the order of its compilers.
        if (each.kind === 'build-tool' && countsBelow.get(each) === active.length) return false
        if (each.kind !== 'other' && watchdogs.has(each)) return true
        const mayWait = each.kind === 'other' || each.kind === 'launcher'
        if (mayWait && this.#hasTimeout(each, nowMs)) return true
      }
      return false
    }
    // The only compiler of a build always runs.
    const checksTimeouts = leaves.length > 1 && !ignoresTimeouts
    const pausedByOf = (process: BuildProcess): BuildCompiler['pausedBy'] => {
      if (this.#unpausable.has(process) || this.#isSignalled(process, nowMs)) return 'none'
      return checksTimeouts && isTimed(process) ? 'memory' : 'any'
    }
    return leaves
      .map((process): BuildCompiler => {
        const { cpus, memoryBytes } = process
        const { stat } = ancestorsOf(process).findLast(({ kind }) => kind === 'compiler') ?? process
        return {
          process,
          cpus,
          memoryBytes,
          pausedBy: pausedByOf(process),
          sinceTicks: stat.startTicks,
        }
      })
      .toSorted((a, b) => ORDER[a.pausedBy] - ORDER[b.pausedBy] || a.sinceTicks - b.sinceTicks)
  }

  /** A paused process gets its signals only when it runs, and their sender may be waiting for its exit. */
  #isSignalled(process: BuildProcess, nowMs: number): boolean {
    if (!process.isPaused || nowMs < (this.#signalsDueAtMs.get(process) ?? 0)) return false
    this.#signalsDueAtMs.set(process, nowMs + SIGNALS_MS)
    const status = readShortFile(`/proc/${process.stat.pid}/status`) ?? ''
    const maskOf = (name: string): bigint => BigInt(`0x${fieldIn(status, name) ?? 0}`)
    return ((maskOf('ShdPnd') | maskOf('SigPnd')) & ~maskOf('SigBlk')) !== 0n
  }

  /** A process that has never been seen waiting is assumed to have a timeout. */
  #hasTimeout(process: BuildProcess, nowMs: number): boolean {
    const known = this.#timeouts.get(process)
    if (known !== undefined && nowMs < known.untilMs) return known.hasOne
    const seen = (process.kind === 'launcher' ? waitsWithTimeout : hasTimeout)(process.stat)
    const hasOne = seen ?? known?.hasOne ?? true
    const forMs = seen === undefined ? 1 : seen ? TIMED_MS : UNTIMED_MS
    this.#timeouts.set(process, { hasOne, untilMs: nowMs + forMs })
    return hasOne
  }
}

/** Maximum depth of a process tree. A reused PID could close a cycle of parents. */
const DEPTH_MAX = 256

/** Returns the parent first. */
function ancestorsOf(process: BuildProcess): BuildProcess[] {
  const ancestors: BuildProcess[] = []
  for (
    let each = process.parent;
    each !== undefined && ancestors.length < DEPTH_MAX;
    each = each.parent
  )
    ancestors.push(each)
  return ancestors
}
