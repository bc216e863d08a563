/**
 * Runs each cache miss of one build where it is expected to end first: on the mesh or on an idle CPU of this machine.
 * Compiles for which neither has capacity wait here. When none waits, the free side races the other for a compile, and the
 * loser is stopped. No compile has a time limit: a busy mesh is waited for.
 */
import type { Clock } from '../../base/clock.ts'
import type { CompileTimeEstimator, CompileTimeEstimate } from './compile-times.ts'
import type { LocalCompileLimiter } from './local-cpus.ts'
import type { Job } from '../../jobs/port.ts'

/** Minimum limit on jobs in flight: enough to keep workers busy and to batch cache lookups. */
const WINDOW_MIN = 64
const WINDOW_PER_CPU = 4
/** Delay before a compile is duplicated on an idle CPU. A build tool with more work sends it within this time. */
const QUIET_MS = 50
/** A compile is overdue after this multiple of its expected time. */
const OVERDUE = 1.5
/** Minimum wait for a local compile or a likely cache hit before a speculative duplicate starts. */
const HEAD_START_MS = 1_000
/** After this many local compiles in a row, one also goes to the mesh: some cache hits only the root can find. */
const UNSENT_MAX = 16
/** The upload of a compiler takes about this long and uses local CPUs, so it would only slow a shorter build down. */
const UPLOAD_MS = 3_000
const LOST = new Error('the compile has ended elsewhere')

export interface RemoteOutcome {
  readonly cached: boolean
  readonly buildMs?: number | undefined
  /** The encoded compile result; undefined if the job failed. */
  readonly bytes: Buffer | undefined
}

interface Local {
  readonly code: number | null
  /** The compiler was killed or lacked memory, so its exit code says nothing about the source. */
  readonly hasCrashed?: boolean
}

/**
 * Reserves a compile for one side, before that side gives an early output to the build tool. Both sides need not produce
 * equal bytes, so the rest must come from the same run. Returns false if the other side may write the outputs.
 */
type Claim = () => boolean

export interface LocalRunTerms {
  readonly claim: Claim
  /** Whether the compiler gets only the CPU time that the build tool and this process leave over. */
  readonly isBackground: boolean
}

export interface RemoteRunHooks extends Required<Pick<Job, 'costMs' | 'onRunning'>> {
  readonly claim: Claim
}

export interface CompileTask<R, L> {
  /** The path of the object, which identifies the compile across builds. */
  readonly object: string
  readonly sourceBytes?: number | undefined
  /** Runs the compile on the mesh. Keeps the result in memory, since the local compiler may be writing the outputs. */
  readonly send: (signal: AbortSignal, hooks: RemoteRunHooks) => Promise<R>
  /** Runs the compile locally. Settles only after all compiler processes have exited. */
  readonly runHere: (signal: AbortSignal, terms: LocalRunTerms) => Promise<L>
  /** Whether the mesh has a cached result. Never rejects. */
  readonly isCached: () => Promise<boolean>
}

export type DispatchedCompileResult<R, L> =
  | { readonly where: 'mesh'; readonly result: R }
  | { readonly where: 'here'; readonly result: L; readonly wasSent: boolean }

interface Ticket<R, L>
  extends CompileTask<R, L>, PromiseWithResolvers<DispatchedCompileResult<R, L>> {
  readonly stop: AbortController
  isClaimed?: boolean
  isAtWorker?: boolean
  estimate?: CompileTimeEstimate
  sent?: { readonly atMs: number; readonly expectedMs: number }
  local?: { readonly atMs: number; readonly ended: Promise<void> } | undefined
  hasCrashedHere?: boolean
}

export interface CompileCapacity {
  /** Total number of CPUs in the mesh; undefined until reported. */
  readonly cpus: number | undefined
  /** Maximum number of local CPUs that may be used now. */
  readonly idleCpusMax: number
  /** The workers are busy with other builds, or are still fetching the compiler. */
  readonly isStalled: boolean
  /** The mesh is not known to have the compiler, or is silent. */
  readonly isCold: boolean
  readonly isSilent: boolean
  /** The mesh is just this machine, which gains nothing by running a compile twice. */
  readonly isOnlyWorker?: boolean
  /** The build's unfinished compiles, including those that are still being planned. */
  readonly compileCount: number
}

interface Deps {
  readonly clock: Clock
  readonly localLimiter: LocalCompileLimiter
  readonly times: CompileTimeEstimator
  readonly state: () => CompileCapacity
  /** Called when the last compile is interrupted. */
  readonly onAbandoned: () => void
}

export class Dispatcher<R extends RemoteOutcome, L extends Local> {
  readonly #deps: Deps
  readonly #startMs: number
  readonly #waiting = new Set<Ticket<R, L>>()
  /** Compiles running on the mesh, including those that also run locally. */
  readonly #sent = new Set<Ticket<R, L>>()
  readonly #here = new Set<Ticket<R, L>>()
  /** Time of the mesh's last response, if it was a cache hit. Hits tend to be consecutive. */
  #hitAtMs: number | undefined
  /** When a compile was last submitted to the dispatcher or finished locally. */
  #activeAtMs = 0
  #unsentCount = 0
  #hasTimer = false

  constructor(deps: Deps) {
    this.#deps = deps
    this.#startMs = deps.clock.nowMs()
  }

  async place(
    candidate: CompileTask<R, L>,
    signal: AbortSignal,
  ): Promise<DispatchedCompileResult<R, L>> {
    signal.throwIfAborted()
    const ticket: Ticket<R, L> = {
      ...candidate,
      ...Promise.withResolvers<DispatchedCompileResult<R, L>>(),
      stop: new AbortController(),
    }
    const leave = (): void => {
      this.#remove(ticket, signal.reason)
      ticket.reject(signal.reason)
      if (this.#openCount === 0) this.#deps.onAbandoned()
    }
    signal.addEventListener('abort', leave, { once: true })
    this.#activeAtMs = this.#deps.clock.nowMs()
    this.#waiting.add(ticket)
    this.dispatch()
    try {
      return await ticket.promise
    } finally {
      signal.removeEventListener('abort', leave)
      // Wait for an aborted local compiler to exit, since until then it may still write or remove the output files.
      await ticket.local?.ended
    }
  }

  /** Starts waiting compiles. Call whenever the mesh or this machine may have more capacity. */
  dispatch(): void {
    const state = this.#deps.state()
    const window = Math.max(WINDOW_MIN, (state.cpus ?? 0) * WINDOW_PER_CPU)
    const mayRunHere = state.idleCpusMax > 0
    for (const ticket of this.#waiting) {
      if (mayRunHere && this.#isSoonerHere(ticket, state) && this.#startHere(ticket, state))
        void this.#lookUp(ticket)
      else if (this.#sent.size < window && !this.#endsBeforeUpload(state)) this.#send(ticket, state)
      else break
      this.#waiting.delete(ticket)
    }
    if (!mayRunHere || this.#openCount === 0) return
    if (this.#waiting.size === 0 && mayRace(state)) this.#race(state)
    if (this.#hasTimer) return
    this.#hasTimer = true
    this.#deps.clock.setTimer(QUIET_MS, () => {
      this.#hasTimer = false
      this.dispatch()
    })
  }

  get #openCount(): number {
    return this.#waiting.size + this.#sent.size + this.#here.size
  }

  #unplannedCount({ compileCount }: CompileCapacity): number {
    return Math.max(0, compileCount - this.#waiting.size - this.#sent.union(this.#here).size)
  }

  #expectsHits(): boolean {
    return this.#deps.clock.nowMs() - (this.#hitAtMs ?? -Infinity) < HEAD_START_MS
  }

  /** Whether local CPUs should get through the waiting compiles before the compiler could be uploaded to the mesh. */
  #endsBeforeUpload(state: CompileCapacity): boolean {
    const { isCold, idleCpusMax } = state
    if (!isCold || idleCpusMax === 0 || this.#sent.size > 0 || this.#expectsHits()) return false
    const nowMs = this.#deps.clock.nowMs()
    // The typical time may be that of another project, so a compile that runs longer overrules it.
    const typicalMs = Math.max(
      this.#deps.times.typicalMs,
      ...this.#here.values().map(({ local }) => nowMs - (local?.atMs ?? nowMs)),
    )
    let workMs = this.#unplannedCount(state) * typicalMs
    for (const ticket of this.#waiting) {
      const { localMs, isLocalMeasured, isWorkerMeasured } = this.#estimateOf(ticket)
      workMs += isLocalMeasured || isWorkerMeasured ? localMs : typicalMs
    }
    return nowMs - this.#startMs + workMs / idleCpusMax < UPLOAD_MS
  }

  #estimateOf(ticket: Ticket<R, L>): CompileTimeEstimate {
    return (ticket.estimate ??= this.#deps.times.of(ticket.object))
  }

  #costOf(ticket: Ticket<R, L>): number {
    const { workerMs, isWorkerMeasured, isLocalMeasured } = this.#estimateOf(ticket)
    return isWorkerMeasured || isLocalMeasured
      ? workerMs
      : this.#deps.times.bySize(ticket.sourceBytes)
  }

  /** Whether most compiles on the mesh are at least as long. A long one must not depend on spare CPU time. */
  #isShort(ticket: Ticket<R, L>): boolean {
    const costMs = this.#costOf(ticket)
    return (
      [...this.#sent].filter((other) => this.#costOf(other) >= costMs).length > this.#sent.size / 2
    )
  }

  /** The expected time until the mesh has compiled a job that is sent now. */
  #remoteMs(ticket: Ticket<R, L>, { cpus = Infinity }: CompileCapacity): number {
    const rounds = Math.max(1, (this.#sent.size + 1) / Math.max(1, cpus))
    return this.#deps.times.overheadMs + rounds * this.#estimateOf(ticket).workerMs
  }

  #isSoonerHere(ticket: Ticket<R, L>, state: CompileCapacity): boolean {
    const { localMs, isLocalMeasured } = this.#estimateOf(ticket)
    if (this.#expectsHits()) return isLocalMeasured && localMs < this.#deps.times.overheadMs
    if (state.isStalled || state.isCold) return true
    if (localMs >= this.#remoteMs(ticket, state) || this.#here.size >= state.idleCpusMax)
      return false
    return !isWide(state) || (this.#sent.size >= (state.cpus ?? Infinity) && this.#isShort(ticket))
  }

  #race(state: CompileCapacity): void {
    const nowMs = this.#deps.clock.nowMs()
    const isQuiet = nowMs - this.#activeAtMs >= QUIET_MS
    const isUrgent = state.isStalled || state.isCold
    const mayStart =
      this.#here.size < state.idleCpusMax && !this.#expectsHits() && (isUrgent || isQuiet)
    for (const ticket of mayStart ? this.#rivals() : []) {
      if (ticket.sent === undefined) continue
      const { atMs, expectedMs } = ticket.sent
      const mayWin = isWorthRacing(nowMs - atMs, expectedMs, this.#estimateOf(ticket).localMs)
      if ((isUrgent || mayWin) && !this.#startHere(ticket, state)) break
    }
    if (this.#endsBeforeUpload(state)) return
    for (const ticket of this.#here) {
      if (!isQuiet || state.isStalled || this.#sent.size >= (state.cpus ?? 1)) return
      const ranMs = nowMs - (ticket.local?.atMs ?? nowMs)
      if (ticket.sent !== undefined || ticket.isClaimed || ranMs < HEAD_START_MS) continue
      const { localMs, isWorkerMeasured } = this.#estimateOf(ticket)
      if (!isWorkerMeasured || isWorthRacing(ranMs, localMs, this.#remoteMs(ticket, state)))
        this.#send(ticket, state)
    }
  }

  /** The compiles on the mesh that may run here too. Those that a worker would start last come first. */
  #rivals(): Ticket<R, L>[] {
    const all = [...this.#sent]
      .filter(({ local, isClaimed, hasCrashedHere }) => !local && !isClaimed && !hasCrashedHere)
      .toReversed()
    const queued = all.filter(({ isAtWorker }) => !isAtWorker)
    return queued.length > 0 ? queued.toSorted((a, b) => this.#costOf(a) - this.#costOf(b)) : all
  }

  /** Checks the remote cache for a local compile. Otherwise a build that runs entirely locally would get no remote hits. */
  async #lookUp(ticket: Ticket<R, L>): Promise<void> {
    this.#unsentCount += 1
    const state = this.#deps.state()
    if (this.#unsentCount <= UNSENT_MAX || !mayRace(state) || this.#endsBeforeUpload(state)) {
      if (!(await ticket.isCached())) return
      this.#hitAtMs = this.#deps.clock.nowMs()
    }
    if (this.#here.has(ticket) && ticket.sent === undefined) this.#send(ticket, this.#deps.state())
  }

  #startHere(ticket: Ticket<R, L>, state: CompileCapacity): boolean {
    const { idleCpusMax, isCold } = state
    // Planning feeds the workers, and needs one of the CPUs.
    const isPlanning = this.#unplannedCount(state) > idleCpusMax && !this.#endsBeforeUpload(state)
    const cpusMax = idleCpusMax - Number(isPlanning)
    const { clock, localLimiter, times } = this.#deps
    // Ignore the load until the compiler is uploaded, because mesh's own processes then make the machine look busy.
    const cpu = isCold ? localLimiter.acquireFree(cpusMax) : localLimiter.acquireIdle(cpusMax)
    if (cpu === undefined) return false
    const atMs = clock.nowMs()
    const { signal } = ticket.stop
    const isBackground = !state.isSilent && (this.#sent.size > 0 || (isWide(state) && !isCold))
    this.#here.add(ticket)
    const ended = ticket
      .runHere(signal, { claim: () => (ticket.isClaimed = !signal.aborted), isBackground })
      .then((result) => {
        ticket.hasCrashedHere = result.hasCrashed === true && !ticket.isClaimed
        if (!ticket.hasCrashedHere)
          ticket.resolve({ where: 'here', result, wasSent: ticket.sent !== undefined })
        return result.code === 0
      }, ticket.reject)
      .then((hasSucceeded) => {
        const ms = (this.#activeAtMs = clock.nowMs()) - atMs
        // A local compile killed because the remote one finished first gives a lower bound on its duration.
        const wasSlow = signal.reason === LOST && ms > this.#estimateOf(ticket).localMs
        // The time of a compile in the background says more about the load than about the source.
        if (!isBackground && (hasSucceeded === true || wasSlow))
          times.add(ticket.object, 'local', ms)
        if (ticket.hasCrashedHere && !signal.aborted) this.#leaveToMesh(ticket)
        else this.#remove(ticket, LOST)
        cpu[Symbol.dispose]()
        this.dispatch()
      })
    ticket.local = { atMs, ended }
    return true
  }

  #leaveToMesh(ticket: Ticket<R, L>): void {
    ticket.local = undefined
    this.#here.delete(ticket)
    if (!this.#sent.has(ticket)) this.#send(ticket, this.#deps.state())
  }

  #send(ticket: Ticket<R, L>, state: CompileCapacity): void {
    const { clock, times } = this.#deps
    const atMs = clock.nowMs()
    const isTimed = state.idleCpusMax > 0
    const hasFreeCpu = this.#sent.size < (state.cpus ?? 1)
    ticket.sent = { atMs, expectedMs: isTimed ? this.#remoteMs(ticket, state) : Infinity }
    this.#unsentCount = 0
    this.#sent.add(ticket)
    const take = (result: R): void => {
      const { cached, bytes, buildMs = 0 } = result
      this.#hitAtMs = cached ? clock.nowMs() : undefined
      // If the remote compile fails while a local duplicate runs, wait for the local result.
      if ((bytes === undefined || ticket.isClaimed) && ticket.local !== undefined) return
      ticket.resolve({ where: 'mesh', result })
      if (ticket.local !== undefined) this.#remove(ticket, LOST)
      if (cached || bytes === undefined || buildMs === 0) return
      times.add(ticket.object, 'worker', buildMs)
      times.addSized(buildMs, ticket.sourceBytes)
      if (isTimed && hasFreeCpu) times.addOverhead(clock.nowMs() - atMs - buildMs)
    }
    const end = (settle: () => void): void => {
      this.#sent.delete(ticket)
      settle()
      this.dispatch()
    }
    const hooks: RemoteRunHooks = {
      claim: () => ticket.local === undefined && (ticket.isClaimed = true),
      costMs: () => (ticket.local === undefined ? this.#costOf(ticket) : 0),
      onRunning: (isRunning) => (ticket.isAtWorker = isRunning),
    }
    ticket.send(ticket.stop.signal, hooks).then(
      (result) => end(() => take(result)),
      (error: unknown) => end(() => ticket.local === undefined && ticket.reject(error)),
    )
  }

  /** Stops the compile wherever it still runs. */
  #remove(ticket: Ticket<R, L>, reason: unknown): void {
    for (const set of [this.#waiting, this.#sent, this.#here]) set.delete(ticket)
    ticket.stop.abort(reason)
  }
}

/** Returns whether a second run that starts now should finish first, or the first run is overdue. */
const isWorthRacing = (ranMs: number, expectedMs: number, rivalMs: number): boolean =>
  rivalMs < expectedMs - ranMs || ranMs > expectedMs * OVERDUE

const mayRace = ({ isOnlyWorker, isSilent }: CompileCapacity): boolean => !isOnlyWorker || isSilent

const isWide = ({ compileCount, idleCpusMax }: CompileCapacity): boolean =>
  compileCount > idleCpusMax
