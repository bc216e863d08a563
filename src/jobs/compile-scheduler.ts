/**
 * Places the compiles of one build, without I/O or a clock (ADR 61). Its lanes are this machine's CPUs and the slots in
 * `slots`. A compile is in one place at a time, and moves only if it makes no progress there.
 *
 *     lookup ──► held ──► here
 *        │         │       ▲▼
 *        ▼         └─────► mesh
 *      a hit
 */
import { JobTable } from './job-table.ts'
import { maxBy, type Lane } from './lanes.ts'

/** The least limit on compiles at the mesh, and that for each of its CPUs. The others are held. */
const WINDOW_MIN = 64
const WINDOW_PER_CPU = 4
/** With this many compiles for each CPU, the mesh has enough to run while the shortest ones wait for a local CPU. */
const FED_PER_CPU = 2
/** After this many misses in a row, compiles go to the mesh without a lookup. The root still finds their hits. */
const MISSES_MIN = 8
/** How long a compile waits for its lookup before it may run here, and before it may go to the mesh. */
const LOOKUP_MS = { here: 1_000, mesh: 3_000 }
/** A run has stalled after this multiple of its expected time, and this margin. */
const STALL = { factor: 3, ms: 2_000 }
/** The upload of a compiler takes about this long and uses local CPUs, so it would only slow a shorter build down. */
const UPLOAD_MS = 3_000

const UNREADY = {
  cold: 'the mesh may lack the compiler',
  stalled: 'the workers are busy, or fetch the compiler',
  silent: 'the mesh does not answer',
}

export interface CompileEstimate {
  readonly localMs: number
  /** The run time on a worker, without transfers and queueing. */
  readonly workerMs: number
  /** Whether the times are those of an earlier compile of this object. */
  readonly isMeasured: boolean
}

export interface ScheduledCompile {
  readonly estimate: () => CompileEstimate
  place: 'held' | 'here' | 'mesh'
  /** When it got to its place, or to a worker. */
  sinceMs: number
  /** `found` results are being downloaded. A `likely` one needs a job, since an older root cannot confirm it. */
  lookup: 'none' | 'open' | 'found' | 'likely' | 'miss'
  isAtWorker: boolean
  isBackground: boolean
  /** Set once it has moved, or has given the build tool an early output, which the rest must match. */
  isPinned: boolean
}

export interface Conditions {
  /** `cold`: it is not known to have the compiler. `stalled`: its workers fetch that, or are busy with other builds. */
  readonly mesh: 'ready' | 'cold' | 'stalled' | 'silent'
  /** Undefined until the mesh has answered. */
  readonly meshCpus: number | undefined
  /** The latency that a worker adds to a compile. */
  readonly overheadMs: number
  /** The most CPUs of this machine that the build may use. */
  readonly localCpus: number
  /** Whether another compile fits on this machine, and whether a CPU is idle too. */
  readonly hasRoom: boolean
  readonly hasIdleCpu: boolean
  /** The id of this machine, and whether the client's own node is known to be a worker on it. */
  readonly machine: string
  readonly isWorker: boolean
  /** The build's unfinished compiles, including those that are still being planned. */
  readonly compileCount: number
}

/** A compile that is to run somewhere must first be stopped where it was. */
export interface Decision<T> {
  readonly kind: 'lookUp' | 'runHere' | 'send'
  readonly compile: T
  readonly why: string
}

export class CompileScheduler<T extends ScheduledCompile> {
  /** The jobs that were sent, and the workers' lanes. */
  readonly slots = new JobTable(true)
  readonly #startMs: number
  readonly #at = { held: new Set<T>(), here: new Set<T>(), mesh: new Set<T>() }
  readonly #toLookUp = new Set<T>()
  #missCount = 0
  #wasHit = false

  constructor(nowMs: number) {
    this.#startMs = nowMs
  }

  get size(): number {
    return this.#at.held.size + this.#at.here.size + this.#at.mesh.size
  }

  add(compile: T): void {
    this.#at.held.add(compile)
    if (compile.lookup === 'none' && this.#missCount < MISSES_MIN) this.#toLookUp.add(compile)
  }

  remove(compile: T): void {
    this.#at[compile.place].delete(compile)
    this.#toLookUp.delete(compile)
  }

  /** Records the answer of a lookup, or of the root. Hits tend to come in a row, and so do misses. */
  answered(compile: T, lookup: 'found' | 'likely' | 'miss'): void {
    compile.lookup = lookup
    this.#wasHit = lookup !== 'miss'
    this.#missCount = this.#wasHit ? 0 : this.#missCount + 1
  }

  /** Leaves a compile whose local compiler was killed to the mesh. */
  crashed(compile: T, nowMs: number): Decision<T> {
    return this.#move(compile, 'mesh', nowMs, 'its local compiler crashed')
  }

  /** Returns the next thing to do. Call it again, with new conditions, until it returns undefined. */
  next(nowMs: number, now: Conditions): Decision<T> | undefined {
    const [asking] = this.#toLookUp
    if (asking !== undefined) {
      this.#toLookUp.delete(asking)
      asking.lookup = 'open'
      return { kind: 'lookUp', compile: asking, why: 'the team may have it' }
    }
    return this.#fillHere(nowMs, now) ?? this.#fillMesh(nowMs, now)
  }

  #fillHere(nowMs: number, now: Conditions): Decision<T> | undefined {
    if (!this.#hasFreeCpu(nowMs, now)) return undefined
    const isWide = now.compileCount > now.localCpus
    // The lookup of a single edited file would only add a round trip.
    const lookupMs = now.mesh === 'silent' || !(isWide || this.#wasHit) ? 0 : LOOKUP_MS.here
    const held = this.#ready(nowMs, lookupMs).filter(({ lookup }) => lookup !== 'likely')
    const movable = [...this.#at.mesh].filter((one) => !one.isPinned && one.lookup !== 'likely')
    const queued = movable.filter(({ isAtWorker }) => !isAtWorker)
    const start = (compile: T, why: string): Decision<T> => {
      compile.isBackground =
        now.mesh !== 'silent' && this.#at.mesh.size > Number(compile.place === 'mesh')
      if (compile.lookup === 'none') this.#toLookUp.add(compile)
      return this.#move(compile, 'here', nowMs, why)
    }
    if (now.mesh !== 'ready') {
      // A slot's own stream has heartbeats, so its job is fine even if the root is silent.
      const isRunning = now.mesh === 'cold' || (now.mesh === 'silent' && this.slots.slotCount > 0)
      const compile = shortestOf(held) ?? shortestOf(queued) ?? shortestOf(isRunning ? [] : movable)
      return compile && start(compile, UNREADY[now.mesh])
    }
    const cpus = now.meshCpus ?? Infinity
    // A long compile must not depend on this machine's spare time, and workers must not be idle beside a busy laptop.
    const mayTake = !isWide || this.#at.mesh.size >= cpus
    const compile = shortestOf(held) ?? shortestOf(this.#at.mesh.size > cpus ? queued : [])
    if (mayTake && compile !== undefined) {
      const { localMs, workerMs } = compile.estimate()
      if (localMs <= now.overheadMs + this.#waitMs(compile, nowMs, cpus) + workerMs)
        return start(compile, 'it should end sooner here')
    }
    const stalled = movable.find((one) => {
      const { workerMs, isMeasured } = one.estimate()
      return (isMeasured || !one.isAtWorker) && hasStalled(one, workerMs, nowMs)
    })
    return stalled && start(stalled, 'it has stalled on the mesh')
  }

  /** The slots of workers on this machine are the same CPUs, so those count once. A lone compile needs no slot. */
  #hasFreeCpu(nowMs: number, now: Conditions): boolean {
    const { mesh, localCpus, compileCount } = now
    const isUnaided = mesh === 'cold' || mesh === 'silent'
    if (localCpus === 0 || !now.hasRoom || !(isUnaided || now.hasIdleCpu)) return false
    const isHere = ({ worker }: Lane): boolean => worker.machine === now.machine
    const shared = this.slots.lanes.filter(isHere).flatMap(({ pool }) => pool.slots).length
    const own = isUnaided ? localCpus : now.isWorker ? Number(this.size === 1) : localCpus - shared
    // Planning feeds the workers, and needs one of the CPUs.
    const isPlanning = compileCount - this.size > localCpus && !this.#endsBeforeUpload(nowMs, now)
    return this.#at.here.size < own - Number(isPlanning)
  }

  /** How long a compile would wait for a slot. The longer ones go first. */
  #waitMs(compile: T, nowMs: number, cpus: number): number {
    const others = [...this.#at.mesh, ...this.#at.held].filter((one) => one !== compile)
    if (others.length < cpus) return 0
    const leftMs = ({ estimate, isAtWorker, sinceMs }: T): number =>
      Math.max(0, estimate().workerMs - (isAtWorker ? nowMs - sinceMs : 0))
    return others.reduce((sum, one) => sum + leftMs(one), 0) / Math.max(1, cpus)
  }

  #fillMesh(nowMs: number, now: Conditions): Decision<T> | undefined {
    const { mesh } = this.#at
    // Without workers, compiles are sent too: the root may power one on, or refuses them with a reason.
    const cpus = now.meshCpus || 1
    if (mesh.size >= Math.max(WINDOW_MIN, cpus * WINDOW_PER_CPU)) return undefined
    const all = [...this.#at.held, ...this.#at.here]
    const likely = all.find(({ lookup, isPinned }) => lookup === 'likely' && !isPinned)
    if (likely !== undefined) return this.#move(likely, 'mesh', nowMs, 'the root may have it')
    if (this.#endsBeforeUpload(nowMs, now)) return undefined
    const ready = this.#ready(nowMs, LOOKUP_MS.mesh)
    const isReserved = ready.length <= now.localCpus && mesh.size >= FED_PER_CPU * cpus
    const longest = isReserved ? undefined : maxBy(ready, (one) => one.estimate().workerMs)
    // A root that is slow to answer must not hold up later compiles too.
    if (longest?.lookup === 'open') this.#missCount = MISSES_MIN
    if (longest !== undefined)
      return this.#move(longest, 'mesh', nowMs, 'no local CPU would end it sooner')
    const isStarved = (one: T): boolean =>
      one.isBackground && !one.isPinned && hasStalled(one, one.estimate().localMs, nowMs)
    const starved =
      now.mesh === 'ready' && !now.hasIdleCpu && mesh.size < cpus
        ? this.#at.here.values().find(isStarved)
        : undefined
    return starved && this.#move(starved, 'mesh', nowMs, 'it has stalled here')
  }

  /** The held compiles that have missed the cache, or have waited `lookupMs` for an answer. */
  #ready(nowMs: number, lookupMs: number): T[] {
    return [...this.#at.held].filter(
      ({ lookup, sinceMs }) =>
        lookup !== 'found' && (lookup !== 'open' || nowMs - sinceMs >= lookupMs),
    )
  }

  /** Whether local CPUs should get through the waiting compiles before the compiler could be uploaded to the mesh. */
  #endsBeforeUpload(nowMs: number, { mesh, localCpus, compileCount }: Conditions): boolean {
    const { held, here } = this.#at
    const isUnaided = mesh === 'cold' || mesh === 'silent'
    if (!isUnaided || localCpus === 0 || this.#at.mesh.size > 0) return false
    // An estimate may be that of another project, so a compile that runs longer overrules it.
    const ranMs = Math.max(0, ...here.values().map(({ sinceMs }) => nowMs - sinceMs))
    const times = [...held, ...here].map(({ estimate }) => {
      const { localMs, isMeasured } = estimate()
      return isMeasured ? localMs : Math.max(localMs, ranMs)
    })
    const meanMs = times.reduce((sum, ms) => sum + ms, 0) / Math.max(1, times.length)
    const waitingCount = Math.max(held.size, compileCount - here.size)
    return nowMs - this.#startMs + (waitingCount * meanMs) / localCpus < UPLOAD_MS
  }

  #move(compile: T, to: 'here' | 'mesh', nowMs: number, why: string): Decision<T> {
    compile.isPinned = compile.place === 'here' || (compile.place === 'mesh' && compile.isAtWorker)
    this.#at[compile.place].delete(compile)
    this.#at[to].add(compile)
    Object.assign(compile, { place: to, sinceMs: nowMs, isAtWorker: false })
    return { kind: to === 'here' ? 'runHere' : 'send', compile, why }
  }
}

const shortestOf = <T extends ScheduledCompile>(some: readonly T[]): T | undefined =>
  maxBy(some, (one) => -one.estimate().localMs)

const hasStalled = ({ sinceMs }: ScheduledCompile, expectedMs: number, nowMs: number): boolean =>
  nowMs - sinceMs > STALL.factor * expectedMs + STALL.ms
