/** Runs the daemon's background tasks, retries failed runs with a backoff, and knows which tasks keep failing. */
import { backoffMs, type BackoffOptions } from './backoff.ts'
import type { Clock, Timer } from './clock.ts'
import { hasCode, MeshError, messageOf } from './errors.ts'
import type { Random } from './random.ts'

const BACKOFF = { firstMs: 1_000, maxMs: 60_000 }
/** A task counts as failing from this many consecutive failures until a run succeeds. */
const FAILING_COUNT = 3

interface TaskDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Record<'debug' | 'info' | 'warn', (fields: object, message: string) => void>
}

/** One run of a task. It may return the delay until the next run. The signal aborts when the task is stopped. */
export type TaskRun = (signal: AbortSignal) => Promise<number | void>

export interface TaskOptions {
  /** The delay before the first run: none by default, and `Infinity` to wait for `wake`. */
  readonly afterMs?: number
  /** The delay after a successful run that returns none. By default the task waits for `wake`. */
  readonly everyMs?: number
  /** A success resets the backoff, but not within `calmMs` of a failure. */
  readonly backoff?: BackoffOptions & { readonly calmMs?: number }
  /** Selects errors that are retried but not reported, such as an outage that the status already shows. */
  readonly isExpected?: (error: unknown) => boolean
}

/** Runs of one task never overlap. Disposal aborts the current run and waits for it. */
export interface BackgroundTask extends AsyncDisposable {
  /** Runs the task now, or after the current run. A task that has failed still waits for its backoff. */
  wake(): void
  /** Like `wake`, but also resets the backoff: for an event that may have removed the cause of a failure. */
  retryNow(): void
  /** Ends the task without waiting for the current run. */
  stop(): void
}

/** For `isExpected`: the other node is unreachable, stopping or busy, or does not know this one yet. */
export const isPeerUnavailable = (error: unknown): boolean =>
  hasCode(error, 'MESH0108', 'MESH0117', 'MESH0120', 'MESH0303', 'MESH0505', 'MESH0601')

export interface TaskFailure {
  readonly task: string
  /** The message of the latest error. */
  readonly error: string
  /** The time since the first of the consecutive failures. */
  readonly forMs: number
}

type FailingTasks = Map<Task, Omit<TaskFailure, 'forMs'> & { readonly sinceMs: number }>

export class BackgroundTasks implements Disposable {
  readonly #deps: TaskDeps
  readonly #failing: FailingTasks = new Map()
  readonly #byName = new Map<string, Task>()
  #isDisposed = false

  constructor(deps: TaskDeps) {
    this.#deps = deps
  }

  /**
   * Starts a task, which the caller must stop. The first run begins after this call has returned. Operators see `name`,
   * also as a label of a metric, so it is a constant in kebab case.
   */
  start(name: string, run: TaskRun, options: TaskOptions = {}): BackgroundTask {
    return new Task({ ...this.#deps, failing: this.#failing }, name, run, options)
  }

  /**
   * Runs `work` until it has succeeded once, for callers that need no handle. Calls with the same name share one task,
   * as with `wake`, and the latest `work` replaces any that still waits.
   */
  run(
    name: string,
    work: () => Promise<unknown>,
    options: Pick<TaskOptions, 'backoff' | 'isExpected'> = {},
  ): void {
    if (this.#isDisposed) return
    const run: TaskRun = async () => void (await work())
    const deps = { ...this.#deps, failing: this.#failing }
    const task =
      this.#byName.get(name) ?? new Task(deps, name, run, { ...options, afterMs: Infinity })
    this.#byName.set(name, task)
    task.run = run
    task.wake()
  }

  /** Returns the tasks that keep failing, one for each name. */
  failing(): TaskFailure[] {
    const nowMs = this.#deps.clock.nowMs()
    const byName = new Map(this.#failing.values().map((one) => [one.task, one]))
    return [...byName.values()].map(({ sinceMs, ...one }) => ({
      ...one,
      forMs: Math.floor(nowMs - sinceMs),
    }))
  }

  /** Stops the tasks of `run`. */
  [Symbol.dispose](): void {
    this.#isDisposed = true
    for (const task of this.#byName.values()) task.stop()
  }
}

class Task implements BackgroundTask {
  run: TaskRun
  readonly #deps: TaskDeps & { readonly failing: FailingTasks }
  readonly #name: string
  readonly #options: TaskOptions
  readonly #lifetime = new AbortController()
  #timer: Timer | undefined
  #running: Promise<void> | undefined
  #isRunning = false
  /** The call that arrived during the current run. */
  #requested: 'wake' | 'retry' | undefined
  #retryCount = 0
  #isBackingOff = false
  #failedAtMs = -Infinity
  /** The unexpected errors since the last success. */
  #failures: { count: number; readonly sinceMs: number } | undefined

  constructor(
    deps: TaskDeps & { readonly failing: FailingTasks },
    name: string,
    run: TaskRun,
    options: TaskOptions,
  ) {
    this.#deps = deps
    this.#name = name
    this.run = run
    this.#options = options
    this.#schedule(options.afterMs ?? 0)
  }

  wake(): void {
    if (this.#isRunning) this.#requested ??= 'wake'
    else if (!this.#isBackingOff) this.#begin()
  }

  retryNow(): void {
    this.#retryCount = 0
    if (this.#isRunning) this.#requested = 'retry'
    else this.#begin()
  }

  #schedule(delayMs: number): void {
    this.#isRunning = delayMs <= 0
    if (delayMs <= 0) queueMicrotask(() => this.#begin())
    else if (delayMs < Infinity)
      this.#timer = this.#deps.clock.setTimer(delayMs, () => this.#begin())
  }

  #begin(): void {
    if (this.#lifetime.signal.aborted) return
    this.#timer?.cancel()
    this.#isRunning = true
    this.#requested = undefined
    this.#running = this.#runOnce()
  }

  async #runOnce(): Promise<void> {
    const { signal } = this.#lifetime
    try {
      const delayMs = (await this.run(signal)) ?? this.#options.everyMs ?? Infinity
      if (signal.aborted) return
      this.#succeeded()
      this.#schedule(this.#requested === undefined ? delayMs : 0)
    } catch (error) {
      if (signal.aborted) return
      this.#failed(error)
      const { backoff = BACKOFF } = this.#options
      this.#schedule(
        this.#requested === 'retry' ? 0 : backoffMs(this.#deps.random, ++this.#retryCount, backoff),
      )
    }
  }

  #succeeded(): void {
    this.#isBackingOff = false
    const calmMs = this.#options.backoff?.calmMs ?? 0
    if (this.#deps.clock.nowMs() - this.#failedAtMs >= calmMs) this.#retryCount = 0
    if (this.#failures === undefined) return
    this.#failures = undefined
    this.#deps.failing.delete(this)
    this.#deps.log.info({ task: this.#name }, 'background task recovered')
  }

  #failed(error: unknown): void {
    const { clock, log, failing } = this.#deps
    const task = this.#name
    this.#isBackingOff = true
    this.#failedAtMs = clock.nowMs()
    if (this.#options.isExpected?.(error) === true)
      return log.debug({ task, reason: messageOf(error) }, 'background task was put off')
    const failures = (this.#failures ??= { count: 0, sinceMs: clock.nowMs() })
    const count = ++failures.count
    if (count >= FAILING_COUNT)
      failing.set(this, { task, error: messageOf(error), sinceMs: failures.sinceMs })
    // Logging only at powers of two keeps a lasting fault from flooding the log.
    if (Number.isInteger(Math.log2(count)))
      log.warn({ task, count, err: error }, 'background task failed')
  }

  stop(): void {
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    this.#timer?.cancel()
    this.#deps.failing.delete(this)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.stop()
    await this.#running
  }
}
