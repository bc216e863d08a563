/** A leased slot. To the scheduler it is one running attempt, in which the jobs of a session run sequentially. */
import type { Clock, Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { derivedId } from '../../base/random.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { Userland } from '../../wire/jobs/environment.ts'
import type { SlotJob, SlotLeaseTerms } from '../../wire/work/slot-leases.ts'
import {
  LEASE_MS,
  type AttemptOutcome,
  type FinishedAttempt,
  type Lease,
} from '../../wire/work/work-messages.ts'
import type { Attempt } from '../attempt/attempt.ts'
import { outcomeOfError } from '../attempt/outcomes.ts'
import { jobLeaseOf, type IncomingDirectJob, type SlotLease } from './job-lease.ts'
import type { SlotReporter } from './slot-reporter.ts'

/** Idle time after which a slot is released. The client's node may need time to connect before the first job. */
const SLOT_IDLE_MS = 1_500
const FIRST_JOB_MS = 5_000
/** A cancelled slot waits this long for the answer to its last report. */
const LAST_REPORT_MS = 1_000

export interface StartedJob {
  readonly attempt: Attempt
  /** Resolves when the job has ended. Never rejects. */
  readonly finished: Promise<FinishedAttempt>
}

export interface SlotDeps {
  readonly clock: Clock
  readonly reporter: SlotReporter
  readonly start: (lease: Lease) => StartedJob
  readonly hasUserland: (userland: Userland) => boolean
  readonly onIdle: () => void
  readonly onRecalled: () => void
}

export class Slot {
  readonly attempt: Attempt
  readonly terms: SlotLeaseTerms
  readonly #deps: SlotDeps
  readonly #lease: SlotLease
  readonly #recalled = Promise.withResolvers<string>()
  #isRecalled = false
  #leaseUntilMs: number
  #idleTimer: Timer | undefined
  #jobCount = 0
  #job: (StartedJob & { readonly report: SlotJob }) | undefined
  /** Resolves when the root has all finished jobs of this slot. */
  reported: Promise<void> = Promise.resolve()

  constructor(deps: SlotDeps, attempt: Attempt, lease: SlotLease) {
    this.#deps = deps
    this.attempt = attempt
    this.#lease = lease
    this.terms = lease.terms
    this.#leaseUntilMs = deps.clock.nowMs() + LEASE_MS
    this.#returnAfter(FIRST_JOB_MS)
    attempt.signal.addEventListener('abort', () => {
      this.#job?.attempt.abort.abort(attempt.signal.reason)
      this.recall('the slot was cancelled')
    })
  }

  get isIdle(): boolean {
    return this.#job === undefined
  }
  get running(): SlotJob | undefined {
    return (
      this.#job && {
        ...this.#job.report,
        running: this.#job.attempt.told,
        isLast: this.#isRecalled,
      }
    )
  }

  /** Extends the lease, because the root has acknowledged a report sent at `sentAtMs`. */
  renew(sentAtMs: number): void {
    this.#leaseUntilMs = Math.max(this.#leaseUntilMs, sentAtMs + LEASE_MS)
  }

  /** Returns whether the lease still allows a job to start. If not, winds down the slot. */
  checkLease(): boolean {
    const { clock, reporter, hasUserland } = this.#deps
    const { userland } = this.attempt.lease
    if (this.attempt.limits.isRecalled === true) this.recall('the root recalled the slot')
    else if (clock.nowMs() >= this.#leaseUntilMs) this.recall('the lease expired')
    else if (reporter.isFull) this.recall('too many jobs are not reported yet')
    else if (userland !== null && !hasUserland(userland))
      this.recall('the programs of the machine changed')
    return !this.#isRecalled
  }

  /** Stops accepting jobs. The slot ends after its current job. */
  recall(reason: string): void {
    if (this.#isRecalled) return
    this.#isRecalled = true
    this.#idleTimer?.cancel()
    this.#recalled.resolve(reason)
    this.#deps.onRecalled()
  }

  /** Runs a job in the slot, which must be idle. Returns its report, or undefined if the job is invalid. */
  async run(job: IncomingDirectJob): Promise<SlotJob | undefined> {
    const { clock, reporter, start, onIdle } = this.#deps
    const { id: slot, cpus } = this.attempt
    const startedAtWall = clock.wallMs()
    const id = derivedId('a', `${slot}/${++this.#jobCount}/${startedAtWall}`, 16)
    const lease = jobLeaseOf(this.#lease, job, id)
    if (lease === undefined) return undefined
    const { name, jobKey } = lease
    const report = { slot, name, jobKey, action: sha256(lease.action), startedAtWall }
    const started = start({ ...lease, cpus })
    started.attempt.onEarly = job.onEarly
    started.attempt.askClient = job.askClient
    this.#job = { ...started, report }
    this.#idleTimer?.cancel()
    reporter.schedule()
    const cancel = (): void =>
      started.attempt.abort.abort(new MeshError('MESH0304', 'its client cancelled it'))
    job.cancelled.addEventListener('abort', cancel)
    const finished = await started.finished
    job.cancelled.removeEventListener('abort', cancel)
    this.#job = undefined
    this.reported = reporter.add({ ...report, finished })
    if (finished.outcome.kind !== 'built') reporter.flush()
    if (concernsNode(finished.outcome)) this.recall(`the node could not run ${name}`)
    this.#returnAfter(SLOT_IDLE_MS)
    onIdle()
    reporter.flushIfIdle()
    return { ...report, finished }
  }

  /** Resolves when the slot has ended and all its jobs are reported. */
  async outcome(): Promise<AttemptOutcome> {
    const { clock, reporter } = this.#deps
    const { signal } = this.attempt
    const message = await this.#recalled.promise
    await this.#job?.finished
    reporter.flush()
    try {
      await raceWithAbort(this.reported, signal)
      return { kind: 'returned', message }
    } catch (error) {
      await withTimeoutFallback(clock, this.reported, { limitMs: LAST_REPORT_MS, late: undefined })
      return outcomeOfError(error, signal)
    }
  }

  #returnAfter(idleMs: number): void {
    if (this.#isRecalled) return
    this.#idleTimer = this.#deps.clock.setTimer(idleMs, () => {
      // Keep an idle slot during a fail-over, when no root could lease it again.
      if (this.#deps.reporter.isUnanswered && this.checkLease()) this.#returnAfter(SLOT_IDLE_MS)
      else this.recall('the slot was idle')
    })
  }
}

/** Returns true if the outcome is due to this node, so that the root should lease the slot elsewhere. */
const concernsNode = (outcome: AttemptOutcome): boolean =>
  outcome.kind === 'infrastructure' || (outcome.kind === 'refused' && outcome.scope === 'all')
