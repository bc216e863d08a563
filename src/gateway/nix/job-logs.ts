/** Passes the logs of a request's jobs on to a Nix client, through all their attempts. */
import { addAbortListener } from 'node:events'
import type { Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { JobView } from '../../wire/api/api.ts'
import { decisiveAttempt, restartTextOf, successorOf } from '../../wire/api/decisive-attempt.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'
import { buildOutputOf } from '../../wire/logs/log-record.ts'
import type { GatewayRequestApi } from '../requests.ts'
import type { BuildObserver, NixBuildLog } from './session.ts'

const LOG_UNTOLD_MS = 15_000
/** A log is opened after this delay, so that short, silent builds need no log stream. */
const LOG_DELAY_MS = 250
/** Maximum number of log streams of one request. Further logs wait for their turn. */
const NIX_LOGS_AT_ONCE = 64
const NEWLINE = 10

interface Deps {
  readonly clock: Clock
  readonly requests: Pick<GatewayRequestApi, 'log'>
}

interface FollowedJob {
  job: JobView
  /** Called after each change of `job`. */
  onChange?: () => void
  readonly derivation: string
  readonly ended: PromiseWithResolvers<JobView>
  readonly stop: AbortController
}

export class JobLogs implements AsyncDisposable {
  readonly #deps: Deps
  readonly #observer: BuildObserver
  /** The `.drv` path of each job. Jobs that fetch from a binary cache have none. */
  readonly #derivations: ReadonlyMap<string, string | undefined>
  readonly #followed = new Map<string, FollowedJob>()
  readonly #queue: FollowedJob[] = []
  readonly #readers = new Set<Promise<void>>()
  /** Resolves when no job changes any more. */
  readonly #isOver = Promise.withResolvers<void>()

  constructor(deps: Deps, graph: Graph, observer: BuildObserver) {
    this.#deps = deps
    this.#observer = observer
    this.#derivations = new Map(graph.derivations.map(({ name, where }) => [name, where]))
  }

  update(job: JobView): void {
    const derivation = this.#derivations.get(job.name)
    // A cache hit has the log of the original build.
    if (derivation === undefined || (job.attempts.length === 0 && !job.cached)) return
    let followed = this.#followed.get(job.name)
    if (followed === undefined) {
      followed = { job, derivation, ended: Promise.withResolvers(), stop: new AbortController() }
      this.#followed.set(job.name, followed)
      this.#queue.push(followed)
      this.#readNext()
    }
    followed.job = job
    followed.onChange?.()
    if (job.state === 'done' || job.state === 'failed') followed.ended.resolve(job)
    // A cancelled job may go on for another request, and so may its log.
    if (job.state === 'cancelled') followed.stop.abort()
  }

  #readNext(): void {
    const next = this.#readers.size < NIX_LOGS_AT_ONCE ? this.#queue.shift() : undefined
    if (next === undefined) return
    const reader: Promise<void> = this.#read(next)
      .catch((error: unknown) => {
        // The build continues without its log.
        if (!next.stop.signal.aborted)
          this.#observer.notice(`the rest of the log cannot be read: ${messageOf(error)}`)
      })
      .finally(() => {
        this.#readers.delete(reader)
        this.#readNext()
      })
    this.#readers.add(reader)
  }

  async #read(followed: FollowedJob): Promise<void> {
    const { job, derivation, ended, stop } = followed
    const signal = AbortSignal.any([stop.signal, this.#observer.signal])
    if (signal.aborted) return
    let attempt = decisiveAttempt(job.attempts)?.n ?? 0
    const log = await this.#observer.started(derivation, job.attempts.at(-1)?.node ?? '')
    try {
      const last = await withTimeoutFallback<JobView | undefined>(this.#deps.clock, ended.promise, {
        limitMs: LOG_DELAY_MS,
        late: undefined,
      })
      if (last?.logBytes === 0 || signal.aborted) return
      for (;;) {
        const isMidLine = await this.#copy(followed, attempt, log, signal)
        const { attempts } = followed.job
        const next = attempt === 0 ? undefined : successorOf(attempts, attempt)
        if (next === undefined || signal.aborted) return
        const before = attempts.find(({ n }) => n === attempt)
        const line = `${isMidLine ? '\n' : ''}mesh: ${restartTextOf(before, next)} (${job.id})\n`
        await log.write(Buffer.from(line))
        attempt = next.n
      }
    } finally {
      await log.end()
    }
  }

  /** Copies one attempt's log, and waits for the job's end or its next attempt. Returns whether the last line is open. */
  async #copy(
    followed: FollowedJob,
    attempt: number,
    log: NixBuildLog,
    signal: AbortSignal,
  ): Promise<boolean> {
    const [lost, settled] = [new AbortController(), Promise.withResolvers<void>()]
    followed.onChange = () => {
      const { attempts, state } = followed.job
      const hasNext = successorOf(attempts, attempt) !== undefined
      if (!hasNext && state !== 'done' && state !== 'failed') return
      settled.resolve()
      // The rest of a lost worker's log may never come, and a new root may not know the attempt.
      const own = attempts.find(({ n }) => n === attempt)
      if (own === undefined ? attempt !== 0 : hasNext && own.state === 'lost') lost.abort()
    }
    followed.onChange()
    using _ = addAbortListener(signal, () => settled.resolve())
    const reading = AbortSignal.any([signal, lost.signal])
    let isMidLine = false
    try {
      const records = this.#deps.requests.log(followed.job.id, attempt, reading)
      for await (const bytes of buildOutputOf(records)) {
        if (bytes.length > 0) isMidLine = bytes.at(-1) !== NEWLINE
        await log.write(bytes)
      }
    } catch (error) {
      if (!lost.signal.aborted) throw error
    }
    await Promise.race([settled.promise, this.#isOver.promise])
    return isMidLine
  }

  /** Waits until all logs are passed on. */
  async finish(): Promise<void> {
    this.#isOver.resolve()
    // Reading a log may stall while the root, which locates it, is unreachable.
    const late = this.#deps.clock.setTimer(LOG_UNTOLD_MS, () =>
      this.#observer.notice(
        'the build has ended, waiting for the rest of its log; see mesh status',
      ),
    )
    while (this.#readers.size > 0) await Promise.all(this.#readers)
    late.cancel()
  }

  /** Ends all logs, since a log line after the response would break the protocol. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#readers.size === 0) return
    for (const { stop } of this.#followed.values()) stop.abort()
    await this.finish()
  }
}
