/** Reports the jobs of this worker's slots to the root, in batches, and repeats finished ones until the root answers. */
import type { Logger } from 'pino'
import type * as z from 'zod'
import type { Clock, Timer } from '../../base/clock.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'
import type { SlotJob, SlotReportResponse } from '../../wire/work/slot-leases.ts'
import { HEARTBEAT_MS } from '../../wire/work/work-messages.ts'
import { BatchDelay } from '../../base/batch-delay.ts'

const REPORT_MS = 1_000
/** The interval while jobs keep finishing. After 3 s without a report, the root may take a slot for unused. */
const BUSY_REPORT_MS = 2_000
/** The interval of reports without news. They renew the slots' leases, and their answers name cancelled jobs. */
const REPEAT_MS = 3_000
/** Rate limit of the immediate reports that an idle worker sends, so that results are cached before the next build. */
const PROMPT_REPORTS = { perSecond: 0.25, burst: 32 }
const ANSWER_MS_MAX = 5_000
/** A finished job is dropped after this time without an answer: its client has the result, and only the cache loses it. */
const UNREPORTED_MS_MAX = 60_000
/** Maximum number of unreported jobs. At this limit no new job starts. */
const UNREPORTED_MAX = 8_192
/** Maximum number of finished jobs, and of running jobs, in one report. */
const FINISHED_MAX = 256
const RUNNING_MAX = 768

type Answer = z.infer<typeof SlotReportResponse>
/** Sends job statuses to the root. Throws if the root does not accept the report. */
export type SlotReportSender = (jobs: SlotJob[]) => Promise<Answer>

interface SlotReporterDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly send: SlotReportSender
  readonly running: () => SlotJob[]
  readonly onAnswer: (cancel: readonly string[], sentAtMs: number) => void
}

interface Unreported {
  readonly job: SlotJob
  readonly atMs: number
  readonly resolve: () => void
}

export class SlotReporter implements Disposable {
  readonly #deps: SlotReporterDeps
  readonly #unreported: Unreported[] = []
  readonly #prompt = new TokenBuckets(PROMPT_REPORTS)
  readonly #delay = new BatchDelay({ minMs: REPORT_MS, maxMs: BUSY_REPORT_MS })
  #timer: Timer | undefined
  #pauseMs = REPORT_MS
  /** The running jobs of the last answered report, and when it was sent. */
  #reported = { state: '', atMs: Number.NEGATIVE_INFINITY }
  #isSending = false
  #isUrgent = false
  #hasFailed = false
  #isClosed = false

  constructor(deps: SlotReporterDeps) {
    this.#deps = deps
  }

  get isUnanswered(): boolean {
    return this.#hasFailed && this.#unreported.length > 0
  }

  get isFull(): boolean {
    return this.#unreported.length >= UNREPORTED_MAX
  }

  /** Resolves when the root has this finished job and all earlier ones, or when they are dropped. */
  add(job: SlotJob): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#unreported.push({ job, resolve, atMs: this.#deps.clock.nowMs() })
    this.schedule()
    return promise
  }

  flushIfIdle(): void {
    const { running, clock } = this.#deps
    if (running().length === 0 && this.#prompt.take('', clock.nowMs()) === 0) this.flush()
  }

  schedule(): void {
    if (this.#isSending || this.#isClosed) return
    this.#timer ??= this.#deps.clock.setTimer(this.#pauseMs, () => void this.#report())
  }

  /** Reports the finished jobs now, without the batching delay. */
  flush(): void {
    if (this.#unreported.length === 0 || this.#hasFailed || this.#isClosed) return
    if (this.#isSending) this.#isUrgent = true
    else void this.#report()
  }

  async #report(): Promise<void> {
    const { clock, running } = this.#deps
    this.#timer?.cancel()
    this.#timer = undefined
    this.#isUrgent = false
    this.#isSending = true
    await this.#sendBatch()
    this.#isSending = false
    const oldestMs = clock.nowMs() - UNREPORTED_MS_MAX
    this.#remove(this.#unreported.findLastIndex(({ atMs }) => atMs <= oldestMs) + 1)
    if (this.#isUrgent) this.flush()
    if (this.#unreported.length > 0 || running().length > 0) this.schedule()
  }

  async #sendBatch(): Promise<void> {
    const { clock, log, send, onAnswer } = this.#deps
    const finished = this.#unreported.slice(0, FINISHED_MAX).map(({ job }) => job)
    const hasMore = this.#unreported.length > finished.length
    // Omit running jobs until all finished ones fit: the root assumes that a slot's earlier jobs were all reported.
    const jobs = hasMore ? [] : this.#deps.running().slice(0, RUNNING_MAX)
    if (finished.length + jobs.length === 0) return
    const sentAtMs = clock.nowMs()
    const state = JSON.stringify(jobs)
    const hasNews = finished.length > 0 || state !== this.#reported.state
    if (!hasNews && sentAtMs - this.#reported.atMs < REPEAT_MS) return
    this.#isUrgent = hasMore
    const sending = send([...finished, ...jobs]).catch((error: unknown) => {
      if (!this.#hasFailed) log.info({ err: error }, 'jobs of slots were not reported')
      return undefined
    })
    const answer = await withTimeoutFallback(clock, sending, {
      limitMs: ANSWER_MS_MAX,
      late: undefined,
    })
    this.#hasFailed = answer === undefined
    if (answer === undefined) return
    const delayMs = finished.length > 0 ? this.#delay.next(sentAtMs) : REPORT_MS
    this.#pauseMs = Math.min(HEARTBEAT_MS, Math.max(delayMs, answer.againMs))
    this.#reported = { state, atMs: sentAtMs }
    this.#remove(finished.length)
    onAnswer(answer.cancel, sentAtMs)
  }

  #remove(count: number): void {
    for (const { resolve } of this.#unreported.splice(0, count)) resolve()
  }

  [Symbol.dispose](): void {
    this.#isClosed = true
    this.#timer?.cancel()
    this.#remove(this.#unreported.length)
  }
}
