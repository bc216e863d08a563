/** Carries out the decisions of a build's scheduler: starts, moves and ends compiles, and measures their times. */
import type { Clock } from '../../base/clock.ts'
import {
  CompileScheduler,
  type Conditions,
  type Decision,
  type ScheduledCompile,
  type ScheduledTest,
} from '../../jobs/compile-scheduler.ts'
import type { Job } from '../../jobs/port.ts'
import type { CompileTimeEstimator, CompileTimeHistory } from './compile-times.ts'
import type { LocalCompileLimiter } from './local-compile-limiter.ts'

/** The poll interval. Idle CPUs and stalled compiles raise no event. */
const TICK_MS = 100
const VERBS = { lookUp: 'looking up', runHere: 'compiling here', send: 'sending' }
const MOVED = new Error('the compile goes on elsewhere')

export interface RemoteOutcome {
  readonly cached: boolean
  readonly buildMs?: number | undefined
  /** The encoded compile result; undefined if the job failed. */
  readonly bytes: Buffer | undefined
}

interface LocalOutcome {
  readonly code: number | null
  /** The compiler was killed or lacked memory, so its exit code says nothing about the source. */
  readonly hasCrashed?: boolean
}

/**
 * Keeps a compile in its place, before that run gives an early output to the build tool. Two runs need not produce equal
 * bytes, so the rest must come from the same one. Returns false if the compile has moved.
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

export interface CompileTask<R, L> extends CompileTimeHistory {
  /** Returns the team's result, and calls `onFound` before it downloads that. Never rejects. */
  readonly lookUp: (signal: AbortSignal, onFound: () => void) => Promise<R | 'likely' | undefined>
  /** Runs the compile on the mesh, and keeps the result in memory. */
  readonly send: (signal: AbortSignal, hooks: RemoteRunHooks) => Promise<R>
  /** Runs the compile locally. Settles only after all compiler processes have exited. */
  readonly runHere: (signal: AbortSignal, terms: LocalRunTerms) => Promise<L>
  readonly note: (event: string) => void
}

export type PlacedResult<R, L> =
  | { readonly where: 'mesh'; readonly result: R }
  | { readonly where: 'here'; readonly result: L; readonly wasSent: boolean }

interface Ticket<R, L> extends ScheduledCompile, PromiseWithResolvers<PlacedResult<R, L>> {
  readonly task: CompileTask<R, L>
  readonly ended: AbortController
  /** Stops the current run. */
  run?: AbortController
  /** Resolves when the last local compiler has exited. Until then it may write or remove the outputs. */
  exited?: Promise<void>
}

interface TestTicket extends ScheduledTest {
  readonly decide: (runsHere: boolean) => void
}

export type MeshConditions = Omit<Conditions, 'overheadMs' | 'hasRoom' | 'hasIdleCpu'>

interface Deps {
  readonly clock: Clock
  readonly localLimiter: LocalCompileLimiter
  readonly times: CompileTimeEstimator
  readonly conditions: () => MeshConditions
  /** Called when the last compile is interrupted. */
  readonly onAbandoned: () => void
}

export class Placement<R extends RemoteOutcome, L extends LocalOutcome> {
  readonly scheduler: CompileScheduler<Ticket<R, L>, TestTicket>
  readonly #deps: Deps
  #isTickDue = false

  constructor(deps: Deps) {
    this.#deps = deps
    this.scheduler = new CompileScheduler(deps.clock.nowMs())
  }

  async place(task: CompileTask<R, L>, signal: AbortSignal): Promise<PlacedResult<R, L>> {
    signal.throwIfAborted()
    const { clock, times, onAbandoned } = this.#deps
    const ticket: Ticket<R, L> = {
      ...Promise.withResolvers<PlacedResult<R, L>>(),
      task,
      ended: new AbortController(),
      estimate: () => times.of(task),
    }
    const leave = (): void => {
      this.#end(ticket, () => ticket.reject(signal.reason))
      if (this.scheduler.size === 0) onAbandoned()
    }
    signal.addEventListener('abort', leave, { once: true })
    this.scheduler.add(ticket, clock.nowMs())
    this.advance()
    try {
      return await ticket.promise
    } finally {
      signal.removeEventListener('abort', leave)
      await ticket.exited
    }
  }

  /** Resolves to a local CPU if the scheduler keeps the test here as a short one. */
  async cpuForShortTest(test: ScheduledTest, signal: AbortSignal): Promise<Disposable | undefined> {
    signal.throwIfAborted()
    const { clock, conditions } = this.#deps
    const { promise, resolve, reject } = Promise.withResolvers<boolean>()
    const ticket = { ...test, decide: resolve }
    if (!this.scheduler.addTest(ticket, clock.nowMs(), conditions())) return undefined
    const leave = (): void => {
      this.scheduler.removeTest(ticket)
      reject(signal.reason)
    }
    signal.addEventListener('abort', leave, { once: true })
    this.#advanceTests()
    if (!(await promise.finally(() => signal.removeEventListener('abort', leave)))) return undefined
    const cpu = new DisposableStack()
    cpu.defer(() => {
      test.lane.release()
      this.#advanceTests()
    })
    return cpu
  }

  #advanceTests(): void {
    const { clock, localLimiter } = this.#deps
    while (this.scheduler.hasWaitingTests) {
      const decision = this.scheduler.nextTest(clock.nowMs(), localLimiter.hasMemory())
      if (decision === undefined) return this.#tickSoon()
      decision.test.decide(decision.runsHere)
    }
  }

  /** Call whenever the conditions may have changed. */
  advance(): void {
    const { clock, conditions, localLimiter, times } = this.#deps
    while (this.scheduler.size > 0) {
      const now = conditions()
      const hasRoom = localLimiter.hasRoom(now.localCpus)
      const hasIdleCpu = now.localCpus > 0 && localLimiter.hasIdleCpu()
      const all = { ...now, hasRoom, hasIdleCpu, overheadMs: times.overheadMs }
      const decision = this.scheduler.next(clock.nowMs(), all)
      if (decision === undefined) return this.#tickSoon()
      this.#perform(decision)
    }
  }

  #tickSoon(): void {
    if (this.#isTickDue) return
    this.#isTickDue = true
    this.#deps.clock.setTimer(TICK_MS, () => {
      this.#isTickDue = false
      this.#advanceTests()
      this.advance()
    })
  }

  #perform({ kind, compile: ticket, why, isBackground = false }: Decision<Ticket<R, L>>): void {
    ticket.task.note(`${VERBS[kind]}: ${why}`)
    if (kind === 'lookUp') return void this.#lookUp(ticket)
    const wasSent = ticket.run !== undefined
    ticket.run?.abort(MOVED)
    const { signal } = (ticket.run = new AbortController())
    const claim = (): boolean => {
      if (signal.aborted) return false
      this.scheduler.claimed(ticket)
      return true
    }
    const fail = (error: unknown): void => {
      if (!signal.aborted) this.#end(ticket, () => ticket.reject(error))
    }
    if (kind === 'send') this.#send(ticket, signal, claim).catch(fail).finally(this.#onChange)
    else
      ticket.exited = this.#runHere(ticket, signal, { claim, isBackground, wasSent })
        .catch(fail)
        .finally(this.#onChange)
  }

  readonly #onChange = (): void => this.advance()

  async #lookUp(ticket: Ticket<R, L>): Promise<void> {
    const { scheduler } = this
    const found = await ticket.task.lookUp(ticket.ended.signal, () =>
      scheduler.answered(ticket, 'found'),
    )
    if (ticket.ended.signal.aborted) return
    if (typeof found !== 'object') scheduler.answered(ticket, found ?? 'miss')
    else if (!scheduler.isClaimed(ticket))
      this.#end(ticket, () => ticket.resolve({ where: 'mesh', result: found }))
    this.advance()
  }

  async #runHere(
    ticket: Ticket<R, L>,
    signal: AbortSignal,
    { claim, isBackground, wasSent }: LocalRunTerms & { readonly wasSent: boolean },
  ): Promise<void> {
    const { clock, localLimiter, times } = this.#deps
    const { task } = ticket
    const sinceMs = clock.nowMs()
    using _ = localLimiter.take()
    const result = await task.runHere(signal, { claim, isBackground })
    if (signal.aborted) return
    const retry =
      result.hasCrashed === true ? this.scheduler.crashed(ticket, clock.nowMs()) : undefined
    if (retry !== undefined) return this.#perform(retry)
    // The time of a compile in the background says more about the load than about the source.
    if (!isBackground && result.code === 0) times.add(task, 'local', clock.nowMs() - sinceMs)
    this.#end(ticket, () => ticket.resolve({ where: 'here', result, wasSent }))
  }

  async #send(ticket: Ticket<R, L>, signal: AbortSignal, claim: Claim): Promise<void> {
    const { clock, times, conditions } = this.#deps
    const { task } = ticket
    const sinceMs = clock.nowMs()
    const hasFreeSlot = this.scheduler.size <= (conditions().meshCpus ?? 1)
    const onRunning = (isRunning: boolean): void => {
      if (!signal.aborted && this.scheduler.jobMoved(ticket, isRunning, clock.nowMs()))
        task.note(isRunning ? 'at a worker' : 'back in the queue')
    }
    // An early output of the job must not meet the files of a local compiler.
    if (ticket.exited !== undefined) await ticket.exited
    const costMs = (): number => ticket.estimate().workerMs
    const result = await task.send(signal, { claim, onRunning, costMs })
    if (signal.aborted) return
    const { cached, bytes, buildMs = 0 } = result
    this.scheduler.jobEnded(ticket, cached)
    if (!cached && bytes !== undefined && buildMs > 0) {
      times.add(task, 'worker', buildMs)
      if (hasFreeSlot) times.addOverhead(clock.nowMs() - sinceMs - buildMs)
    }
    this.#end(ticket, () => ticket.resolve({ where: 'mesh', result }))
  }

  #end(ticket: Ticket<R, L>, settle: () => void): void {
    this.scheduler.remove(ticket)
    settle()
    ticket.ended.abort(MOVED)
    ticket.run?.abort(MOVED)
  }
}
