/** Works out what a build waited for, from where its compiles were at each moment. Pure. */
import * as z from 'zod'
import type { BuildTiming } from '../../wire/jobs/build-report.ts'

/** Neighbouring intervals are merged when there are more. */
const INTERVALS_MAX = 1_024
const FIRST_WIDTH_MS = 50
/** CPUs or job slots count as full from this utilization, since there are gaps between jobs. */
const FULL = 0.75

/** The machine is busy if other programs use this share of its CPUs. */
const BUSY = 1 / 3

const duration = z.number().min(0)
/** The time for which a compile waited for the mesh's result. */
export const MeshWait = z.object({
  ms: duration,
  /** The part in which the job held a worker's CPU. */
  workerMs: duration,
  /** The part in which this process was busy, and so could neither send nor receive. */
  busyMs: duration,
  /** The part in which other builds occupied the workers, or some workers were unavailable. */
  crowdedMs: duration,
  /** Set if the worker shares this machine's CPUs. */
  isWorkerHere: z.boolean().optional(),
})
export type MeshWait = z.infer<typeof MeshWait>

export interface TimedCompile {
  readonly startMs: number
  readonly endMs: number
  readonly kind: keyof BuildTiming['compileMs']
  /** The compiler's run time, if known. For a cache hit, that of the object's last compile. */
  readonly compileMs: number | undefined
  /** The compiler's CPU time, which unlike its run time does not grow on a busy machine. */
  readonly cpuMs?: number | undefined
  readonly wait?: MeshWait | undefined
  /** Set if the compile ran on an idle local CPU, although a worker could have run it. */
  readonly isOptional?: boolean | undefined
}

export const BuildCapacity = z.object({
  localCpus: z.int().min(1).optional(),
  meshCpus: z.int().min(0).optional(),
  jobs: z.int().min(1).optional(),
  /** The share of this machine's CPU time that the build tool, its commands and mesh's client have used. */
  localLoad: z.number().min(0).optional(),
  /** The CPU time of the build tool and of the commands that ran unchanged. */
  commandCpuMs: duration.optional(),
  /** This machine's CPUs, and the time that they have spent outside the build tool and mesh's client. */
  others: z.object({ cpus: z.number(), cpuMs: duration }).optional(),
})
export type BuildCapacity = z.infer<typeof BuildCapacity>

/** `work` is compile time, spread over the compile's span. The others are the states of an unfinished compile. */
const MEASURES = ['here', 'optional', 'held', 'transit', 'crowded', 'running', 'work'] as const
type Interval = Record<(typeof MEASURES)[number], number>

export class BuildTimeline {
  readonly #compileMs = { remote: 0, cached: 0, local: 0 }
  #intervals = new Map<number, Interval>()
  #widthMs = FIRST_WIDTH_MS
  #startMs = Infinity
  #endMs = -Infinity
  #longestMs = 0
  #cpuMs = 0
  /** The part that was spent on this machine, also by a worker there. */
  #spentCpuMs = 0
  readonly #untimed = { remote: 0, cached: 0, local: 0 }
  #hasUsedWorkers = false

  /** Extends the build to include this time. */
  cover(startMs: number, endMs: number): void {
    this.#startMs = Math.min(this.#startMs, startMs)
    this.#endMs = Math.max(this.#endMs, endMs)
    while (this.#endMs - this.#startMs > this.#widthMs * INTERVALS_MAX) {
      const narrow = this.#intervals
      this.#intervals = new Map()
      this.#widthMs *= 2
      for (const [at, interval] of narrow)
        for (const name of MEASURES) this.#at(Math.floor(at / 2))[name] += interval[name]
    }
  }

  add({ startMs, endMs, kind, compileMs, cpuMs, wait, isOptional }: TimedCompile): void {
    const isOnThisMachine = wait?.isWorkerHere === true
    this.cover(startMs, endMs)
    if (compileMs === undefined) this.#untimed[kind] += 1
    else {
      this.#compileMs[kind] += Math.round(compileMs)
      this.#cpuMs += cpuMs ?? compileMs
      if (kind === 'local' || isOnThisMachine) this.#spentCpuMs += cpuMs ?? compileMs
      const undisturbedMs = Math.min(compileMs, cpuMs ?? Infinity)
      this.#longestMs = Math.max(this.#longestMs, undisturbedMs)
      this.#spread('work', startMs, endMs, undisturbedMs / (endMs - startMs))
    }
    // The workers' clocks may differ from this one, so only durations are used, in their usual order.
    const sentMs = Math.max(startMs, endMs - (wait?.ms ?? 0))
    this.#spread(isOptional ? 'optional' : 'here', startMs, sentMs, 1)
    if (wait === undefined || wait.ms === 0) return
    this.#hasUsedWorkers ||= wait.workerMs > 0
    const runMs = Math.max(sentMs, endMs - wait.workerMs)
    const crowded = Math.min(1, wait.crowdedMs / wait.ms)
    const held = (1 - crowded) * Math.min(1, wait.busyMs / wait.ms)
    this.#spread('crowded', sentMs, runMs, crowded)
    this.#spread('held', sentMs, runMs, held)
    this.#spread('transit', sentMs, runMs, 1 - crowded - held)
    this.#spread('running', runMs, endMs, 1)
  }

  timing(capacity: BuildCapacity): BuildTiming | undefined {
    const { localCpus, meshCpus, jobs, localLoad = 0, commandCpuMs, others } = capacity
    if (localCpus === undefined || this.#intervals.size === 0) return undefined
    const elapsedMs = this.#endMs - this.#startMs
    const waits = { machine: 0, steps: elapsedMs, link: 0, workers: 0, order: 0, jobs: 0 }
    // Full workers are not the limit if this machine is busier still: more of them would only wait for it.
    const workerLoad = this.#compileMs.remote / (elapsedMs * (meshCpus ?? 1))
    const limitIfWorkersAreFull = localLoad >= Math.max(FULL, workerLoad) ? 'machine' : 'workers'
    let asObservedMs = 0
    // If workers did most of the work, a compile on an idle CPU shows no lack of local CPUs.
    const isHelping = this.#compileMs.remote > this.#compileMs.local
    for (const [at, interval] of this.#intervals) {
      const { held, transit, crowded, running, work } = interval
      const helping = isHelping ? interval.optional : 0
      const here = interval.here + interval.optional - helping
      const open = here + helping + held + transit + crowded + running
      const ms = Math.min(open, this.#overlapMs(at, this.#startMs, this.#endMs))
      if (ms <= 0) continue
      const fills = (used: number, count = Infinity): boolean =>
        count > 0 && used / ms >= FULL * count
      waits.steps -= ms
      asObservedMs += work / Math.min(localCpus, open / ms)
      if (fills(running, meshCpus)) {
        waits[limitIfWorkersAreFull] += ms
        continue
      }
      // A compile that runs beside free CPUs shows that the build tool started too few.
      const tooFew = fills(open, jobs) ? 'jobs' : 'order'
      const share = ms / open
      waits[fills(here, localCpus) ? 'machine' : tooFew] += here * share
      waits[fills(here, localCpus) && here > running ? 'machine' : tooFew] += running * share
      waits[tooFew] += helping * share
      waits.machine += held * share
      waits.link += transit * share
      waits.workers += crowded * share
    }
    const { remote, cached, local } = this.#compileMs
    const compilingMs = Math.max(this.#longestMs, asObservedMs, this.#cpuMs / localCpus)
    // Other commands that ran beside the compiles would have to share the CPUs with them.
    const besideMs = Math.max(0, (commandCpuMs ?? 0) - waits.steps) / localCpus
    const aloneMs = whole(waits.steps + compilingMs + besideMs)
    const untimed = this.#untimed
    return {
      elapsedMs: whole(elapsedMs),
      compileMs: { remote, cached, local },
      untimed: untimed.remote + untimed.cached + (commandCpuMs === undefined ? untimed.local : 0),
      estimatedAloneMs: { min: aloneMs, max: aloneMs },
      // Without the size of the mesh, a queue for the workers would look like a slow link.
      ...((meshCpus !== undefined || !this.#hasUsedWorkers) && {
        estimatedWaitMs: {
          machine: whole(waits.machine),
          steps: whole(waits.steps),
          link: whole(waits.link),
          workers: whole(waits.workers),
          order: whole(waits.order),
          jobs: whole(waits.jobs),
        },
      }),
      ...(others &&
        others.cpuMs - this.#spentCpuMs > BUSY * others.cpus * elapsedMs && { wasBusy: true }),
      localCpus,
      ...(meshCpus !== undefined && { meshCpus }),
      ...(jobs !== undefined && { jobs }),
    }
  }

  #spread(name: keyof Interval, fromMs: number, toMs: number, weight: number): void {
    if (toMs <= fromMs || weight <= 0) return
    for (let at = Math.floor(fromMs / this.#widthMs); at * this.#widthMs < toMs; at += 1)
      this.#at(at)[name] += weight * this.#overlapMs(at, fromMs, toMs)
  }

  #overlapMs(at: number, fromMs: number, toMs: number): number {
    return Math.min(toMs, (at + 1) * this.#widthMs) - Math.max(fromMs, at * this.#widthMs)
  }

  #at(at: number): Interval {
    let interval = this.#intervals.get(at)
    if (interval === undefined) {
      interval = { here: 0, optional: 0, held: 0, transit: 0, crowded: 0, running: 0, work: 0 }
      this.#intervals.set(at, interval)
    }
    return interval
  }
}

const whole = (ms: number): number => Math.max(0, Math.round(ms))
