/**
 * Places the compiles and tests of one build, without I/O or a clock (docs/compile-path.md). Its methods record events, and `next` and
 * `nextTest` say what to do. Its lanes are this machine's CPUs and the slots in `slots`. A compile is in one place at a
 * time, and moves only if it makes no progress there.
 *
 *     lookup ──► held ──► here
 *        │         │       ▲▼
 *        ▼         └─────► mesh
 *      a hit
 */
import { CompilerChecks } from './compiler-checks.ts'
import { JobTable } from './job-table.ts'
import { maxBy, type Lane } from './lanes.ts'
import { MissStreak } from './miss-streak.ts'
import type { ShortTestLane, TimedTest } from './short-tests.ts'

/** The least limit on compiles at the mesh, and that for each of its CPUs. The others are held. */
const WINDOW_MIN = 64
const WINDOW_PER_CPU = 4
/** With this many compiles for each CPU, the mesh has enough to run while the shortest ones wait for a local CPU. */
const FED_PER_CPU = 2
/** How long a compile waits for its lookup before it may run here, and before it may go to the mesh. */
const LOOKUP_MS = { here: 1_000, mesh: 3_000 }
/** A run has stalled after this multiple of its expected time, and this margin. */
const STALL = { factor: 3, ms: 2_000 }
/** The upload of a compiler takes about this long and uses local CPUs, so it would only slow a shorter build down. */
const UPLOAD_MS = 3_000
/** How long a test that is probably short waits for a local CPU. */
const SHORT_TEST_WAIT_MS = 1_000

/** The states in which a new job would not start soon, each with its explanation for the debug log. */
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
}

export interface ScheduledTest {
  readonly test: TimedTest
  readonly lane: ShortTestLane
}

/** The facts that a build reports to its scheduler, which places the compiles by them. */
export interface Conditions {
  /** Whether the build has stopped waiting for the mesh. */
  readonly isSilent: boolean
  /** Whether none of the build's jobs runs because the workers are busy with other builds. */
  readonly isCrowded: boolean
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
  /** Whether this process sees all compiles of the build, as only the resident one does. */
  readonly isResident: boolean
  /** The build's unfinished compiles, including those that are still being planned. */
  readonly compileCount: number
}

/** A compile that is to run somewhere must first be stopped where it was. */
export interface Decision<T> {
  readonly kind: 'lookUp' | 'runHere' | 'send'
  readonly compile: T
  readonly why: string
  /** Set if a local compiler is to get only the CPU time that the build tool and this process leave over. */
  readonly isBackground?: boolean
}

/** A test that runs here has a CPU of its lane. Any other one is to be placed like a compile. */
export interface TestDecision<S> {
  readonly test: S
  readonly runsHere: boolean
}

interface Entry<T> {
  readonly compile: T
  place: 'held' | 'here' | 'mesh'
  /** When the compile got to its place, or to a worker. */
  sinceMs: number
  /** `found` results are being downloaded. A `likely` one needs a job, since the root has not confirmed it. */
  lookup: 'none' | 'open' | 'found' | 'likely' | 'miss'
  isAtWorker: boolean
  isBackground: boolean
  /** Set once a running compile has moved, or has given the build tool an early output, which the rest must match. */
  mustStay: boolean
  /** Set by an early output. Not even a hit or a crash then takes the compile from its run. */
  isClaimed: boolean
}

interface Situation extends Conditions {
  readonly nowMs: number
  readonly mesh: 'ready' | keyof typeof UNREADY
}

export class CompileScheduler<T extends ScheduledCompile, S extends ScheduledTest = ScheduledTest> {
  /** The jobs that were sent, and the workers' lanes. */
  readonly slots = new JobTable(true)
  readonly compilers = new CompilerChecks()
  readonly #startMs: number
  readonly #entries = new Map<T, Entry<T>>()
  readonly #held = new Set<Entry<T>>()
  readonly #here = new Set<Entry<T>>()
  readonly #onMesh = new Set<Entry<T>>()
  readonly #at = { held: this.#held, here: this.#here, mesh: this.#onMesh }
  readonly #toLookUp = new Set<Entry<T>>()
  /** After a long streak, compiles go to the mesh without a lookup. The root still finds their hits. */
  readonly #misses = new MissStreak()
  #wasHit = false
  /** The tests that wait for a CPU of their lanes, with their times of arrival. */
  readonly #waitingTests = new Map<S, number>()

  constructor(nowMs: number) {
    this.#startMs = nowMs
  }

  /** The number of compiles. */
  get size(): number {
    return this.#entries.size
  }

  get hasWaitingTests(): boolean {
    return this.#waitingTests.size > 0
  }

  add(compile: T, nowMs: number): void {
    const entry: Entry<T> = {
      compile,
      place: 'held',
      sinceMs: nowMs,
      lookup: 'none',
      isAtWorker: false,
      isBackground: false,
      mustStay: false,
      isClaimed: false,
    }
    this.#entries.set(compile, entry)
    this.#held.add(entry)
    if (!this.#misses.isLong) this.#toLookUp.add(entry)
  }

  remove(compile: T): void {
    const entry = this.#entries.get(compile)
    if (entry === undefined) return
    this.#entries.delete(compile)
    this.#at[entry.place].delete(entry)
    this.#toLookUp.delete(entry)
  }

  /** Records the answer of a lookup, which may come after the end of its compile. */
  answered(compile: T, lookup: 'found' | 'likely' | 'miss'): void {
    const entry = this.#entries.get(compile)
    if (entry !== undefined) entry.lookup = lookup
    this.#wasHit = lookup !== 'miss'
    if (this.#wasHit) this.#misses.hit()
    else this.#misses.missed()
  }

  /** Records the end of a job. The root may have had a hit without a lookup, or may lack a likely one. */
  jobEnded(compile: T, isCached: boolean): void {
    if (isCached) this.answered(compile, 'likely')
    else if (this.#entries.get(compile)?.lookup === 'likely') this.answered(compile, 'miss')
  }

  /** Records that a job has reached a worker, or is back in the queue. Returns whether that is news. */
  jobMoved(compile: T, isAtWorker: boolean, nowMs: number): boolean {
    const entry = this.#entries.get(compile)
    if (entry === undefined || entry.isAtWorker === isAtWorker) return false
    entry.isAtWorker = isAtWorker
    entry.sinceMs = nowMs
    return true
  }

  /** Records that the current run gives an early output to the build tool, so the compile can no longer move. */
  claimed(compile: T): void {
    const entry = this.#entries.get(compile)
    if (entry !== undefined) entry.mustStay = entry.isClaimed = true
  }

  isClaimed(compile: T): boolean {
    return this.#entries.get(compile)?.isClaimed === true
  }

  /** Leaves a compile whose local compiler was killed to the mesh, unless that run was claimed. */
  crashed(compile: T, nowMs: number): Decision<T> | undefined {
    const entry = this.#entries.get(compile)
    if (entry === undefined || entry.isClaimed) return undefined
    return this.#move(entry, 'mesh', nowMs, 'its local compiler crashed')
  }

  /** Queues a test for a local CPU if it is probably short, and returns whether it did. Its job need not exist yet. */
  addTest(one: S, nowMs: number, { localCpus }: Pick<Conditions, 'localCpus'>): boolean {
    const isShort = localCpus > 0 && one.lane.accepts(one.test)
    if (isShort) this.#waitingTests.set(one, nowMs)
    return isShort
  }

  removeTest(test: S): void {
    this.#waitingTests.delete(test)
  }

  /** Returns the next test whose wait is over. `hasMemory` says whether another process fits on this machine. */
  nextTest(nowMs: number, hasMemory: boolean): TestDecision<S> | undefined {
    for (const [test, sinceMs] of this.#waitingTests) {
      const runsHere = test.lane.tryTake(hasMemory)
      if (!runsHere && nowMs - sinceMs < SHORT_TEST_WAIT_MS) continue
      if (!runsHere) test.lane.timedOut()
      this.#waitingTests.delete(test)
      return { test, runsHere }
    }
    return undefined
  }

  /** Returns the next thing to do. Call it again, with new conditions, until it returns undefined. */
  next(nowMs: number, conditions: Conditions): Decision<T> | undefined {
    const [asking] = this.#toLookUp
    if (asking !== undefined) {
      this.#toLookUp.delete(asking)
      asking.lookup = 'open'
      return { kind: 'lookUp', compile: asking.compile, why: 'the team may have it' }
    }
    const now = { ...conditions, nowMs, mesh: this.#meshState(nowMs, conditions) }
    return this.#fillHere(now) ?? this.#fillMesh(now)
  }

  #meshState(nowMs: number, now: Conditions): Situation['mesh'] {
    const { compilers } = this
    if (now.isSilent) return 'silent'
    // A build that fits on this machine does not wait to learn whether the mesh has its compiler.
    const mayLackCompiler = compilers.has('new') || (!isWide(now) && compilers.has('unknown'))
    if (now.isResident && mayLackCompiler) return 'cold'
    return now.isCrowded || compilers.isUploading(nowMs) ? 'stalled' : 'ready'
  }

  /** Finds a compile for a free local CPU. */
  #fillHere(now: Situation): Decision<T> | undefined {
    if (!this.#hasFreeCpu(now)) return undefined
    if (now.mesh !== 'ready') return this.#runHere(this.#findUnserved(now), now, UNREADY[now.mesh])
    return (
      this.#runHere(this.#findSoonerHere(now), now, 'it should end sooner here') ??
      this.#runHere(this.#findStalledOnMesh(now), now, 'it has stalled on the mesh')
    )
  }

  /** The slots of workers on this machine are the same CPUs, so those count once. A lone compile needs no slot. */
  #hasFreeCpu(now: Situation): boolean {
    const { localCpus, compileCount } = now
    if (localCpus === 0 || !now.hasRoom || !(isUnaided(now) || now.hasIdleCpu)) return false
    // Planning feeds the workers, and needs one of the CPUs.
    const isPlanning = compileCount - this.size > localCpus && !this.#endsBeforeUpload(now)
    return this.#here.size < this.#ownCpus(now) - (isPlanning ? 1 : 0)
  }

  #ownCpus(now: Situation): number {
    if (isUnaided(now)) return now.localCpus
    if (now.isWorker) return this.size === 1 ? 1 : 0
    const isHere = ({ worker }: Lane): boolean => worker.machine === now.machine
    return now.localCpus - this.slots.lanes.filter(isHere).flatMap(({ pool }) => pool.slots).length
  }

  /** While the mesh is not ready, a local CPU takes a held compile, else a queued job, else one that is stuck at a worker. */
  #findUnserved(now: Situation): Entry<T> | undefined {
    // A slot's own stream has heartbeats, so its job is fine even if the root is silent.
    const areWorkersRunning =
      now.mesh === 'cold' || (now.mesh === 'silent' && this.slots.slotCount > 0)
    return (
      this.#shortestHeld(now) ??
      this.#shortestQueued() ??
      (areWorkersRunning ? undefined : shortestOf(this.#movableJobs()))
    )
  }

  #findSoonerHere(now: Situation): Entry<T> | undefined {
    const meshCpus = now.meshCpus ?? Infinity
    // Workers must not be idle beside a busy laptop.
    if (isWide(now) && this.#onMesh.size < meshCpus) return undefined
    const hasQueue = this.#onMesh.size > meshCpus
    // A long compile must not depend on this machine's spare time.
    const entry = this.#shortestHeld(now) ?? (hasQueue ? this.#shortestQueued() : undefined)
    if (entry === undefined) return undefined
    const { localMs, workerMs } = entry.compile.estimate()
    const remoteMs = now.overheadMs + this.#slotWaitMs(entry, now.nowMs, meshCpus) + workerMs
    return localMs <= remoteMs ? entry : undefined
  }

  /** A running job without a recorded time may simply be long, so it stays. */
  #findStalledOnMesh({ nowMs }: Situation): Entry<T> | undefined {
    return this.#movableJobs().find((entry) => {
      const { workerMs, isMeasured } = entry.compile.estimate()
      return (isMeasured || !entry.isAtWorker) && hasStalled(entry, workerMs, nowMs)
    })
  }

  #shortestHeld(now: Situation): Entry<T> | undefined {
    // The lookup of a single edited file would only add a round trip.
    const awaitsLookup = now.mesh !== 'silent' && (isWide(now) || this.#wasHit)
    const ready = this.#ready(now.nowMs, awaitsLookup ? LOOKUP_MS.here : 0)
    return shortestOf(ready.filter(({ lookup }) => lookup !== 'likely'))
  }

  #shortestQueued(): Entry<T> | undefined {
    return shortestOf(this.#movableJobs().filter(({ isAtWorker }) => !isAtWorker))
  }

  #movableJobs(): Entry<T>[] {
    return [...this.#onMesh].filter(({ mustStay, lookup }) => !mustStay && lookup !== 'likely')
  }

  /** How long a compile would wait for a slot. The longer ones go first. */
  #slotWaitMs(entry: Entry<T>, nowMs: number, cpus: number): number {
    const others = [...this.#onMesh, ...this.#held].filter((one) => one !== entry)
    if (others.length < cpus) return 0
    const leftMs = ({ compile, isAtWorker, sinceMs }: Entry<T>): number =>
      Math.max(0, compile.estimate().workerMs - (isAtWorker ? nowMs - sinceMs : 0))
    return others.reduce((sum, one) => sum + leftMs(one), 0) / Math.max(1, cpus)
  }

  #runHere(entry: Entry<T> | undefined, now: Situation, why: string): Decision<T> | undefined {
    if (entry === undefined) return undefined
    if (entry.lookup === 'none') this.#toLookUp.add(entry)
    const decision = this.#move(entry, 'here', now.nowMs, why)
    // While other compiles are on the mesh, this machine must have time to feed the workers.
    entry.isBackground = now.mesh !== 'silent' && this.#onMesh.size > 0
    return { ...decision, isBackground: entry.isBackground }
  }

  /** Finds a compile for the mesh, unless that has enough of them. */
  #fillMesh(now: Situation): Decision<T> | undefined {
    // Without workers, compiles are sent too: the root may power one on, or refuses them with a reason.
    const meshCpus = now.meshCpus || 1
    if (this.#onMesh.size >= Math.max(WINDOW_MIN, meshCpus * WINDOW_PER_CPU)) return undefined
    const likely = this.#findLikelyHit()
    if (likely !== undefined) return this.#send(likely, now, 'the root may have it')
    if (this.#endsBeforeUpload(now)) return undefined
    return (
      this.#send(this.#findLongestHeld(now, meshCpus), now, 'no local CPU would end it sooner') ??
      this.#send(this.#findStalledHere(now, meshCpus), now, 'it has stalled here')
    )
  }

  #findLikelyHit(): Entry<T> | undefined {
    return [...this.#held, ...this.#here].find((one) => one.lookup === 'likely' && !one.mustStay)
  }

  /** Once the workers are fed, the last held compiles are reserved for the local CPUs. They are the shortest. */
  #findLongestHeld({ nowMs, localCpus }: Situation, meshCpus: number): Entry<T> | undefined {
    const ready = this.#ready(nowMs, LOOKUP_MS.mesh)
    const areWorkersFed = this.#onMesh.size >= FED_PER_CPU * meshCpus
    if (areWorkersFed && ready.length <= localCpus) return undefined
    return maxBy(ready, ({ compile }) => compile.estimate().workerMs)
  }

  /** Finds a compile that starves in the background of a busy machine, if a worker is free for it. */
  #findStalledHere(now: Situation, meshCpus: number): Entry<T> | undefined {
    if (now.mesh !== 'ready' || now.hasIdleCpu || this.#onMesh.size >= meshCpus) return undefined
    const isStarved = (one: Entry<T>): boolean =>
      one.isBackground &&
      !one.mustStay &&
      hasStalled(one, one.compile.estimate().localMs, now.nowMs)
    return this.#here.values().find(isStarved)
  }

  #send(entry: Entry<T> | undefined, { nowMs }: Situation, why: string): Decision<T> | undefined {
    if (entry?.place === 'held' && entry.lookup === 'open') this.#misses.timedOut()
    return entry && this.#move(entry, 'mesh', nowMs, why)
  }

  /** The held compiles that have missed the cache, or have waited `lookupMs` for an answer. */
  #ready(nowMs: number, lookupMs: number): Entry<T>[] {
    return [...this.#held].filter(
      ({ lookup, sinceMs }) =>
        lookup !== 'found' && (lookup !== 'open' || nowMs - sinceMs >= lookupMs),
    )
  }

  /** Whether local CPUs should get through the waiting compiles before the compiler could be uploaded to the mesh. */
  #endsBeforeUpload(now: Situation): boolean {
    const { nowMs, localCpus, compileCount } = now
    if (!isUnaided(now) || localCpus === 0 || this.#onMesh.size > 0) return false
    // An estimate may be that of another project, so a compile that runs longer overrules it.
    const ranMs = Math.max(0, ...this.#here.values().map(({ sinceMs }) => nowMs - sinceMs))
    const times = [...this.#held, ...this.#here].map(({ compile }) => {
      const { localMs, isMeasured } = compile.estimate()
      return isMeasured ? localMs : Math.max(localMs, ranMs)
    })
    const meanMs = times.reduce((sum, ms) => sum + ms, 0) / Math.max(1, times.length)
    const waitingCount = Math.max(this.#held.size, compileCount - this.#here.size)
    return nowMs - this.#startMs + (waitingCount * meanMs) / localCpus < UPLOAD_MS
  }

  #move(entry: Entry<T>, to: 'here' | 'mesh', nowMs: number, why: string): Decision<T> {
    entry.mustStay = entry.place === 'here' || (entry.place === 'mesh' && entry.isAtWorker)
    this.#at[entry.place].delete(entry)
    this.#at[to].add(entry)
    entry.place = to
    entry.sinceMs = nowMs
    entry.isAtWorker = false
    return { kind: to === 'here' ? 'runHere' : 'send', compile: entry.compile, why }
  }
}

/** Whether the build has more compiles than this machine has CPUs for it. */
const isWide = ({ compileCount, localCpus }: Conditions): boolean => compileCount > localCpus

/** Whether the build cannot count on any worker for now. */
const isUnaided = ({ mesh }: Situation): boolean => mesh === 'cold' || mesh === 'silent'

const shortestOf = <T extends ScheduledCompile>(some: readonly Entry<T>[]): Entry<T> | undefined =>
  maxBy(some, ({ compile }) => -compile.estimate().localMs)

const hasStalled = ({ sinceMs }: Entry<unknown>, expectedMs: number, nowMs: number): boolean =>
  nowMs - sinceMs > STALL.factor * expectedMs + STALL.ms
