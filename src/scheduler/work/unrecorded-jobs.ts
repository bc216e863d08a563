/**
 * Finds the jobs that ran in a slot and were never submitted. A client may start a job before it submits it, so a worker
 * cannot refuse those. The root stops them, and names them in the audit log. Volatile.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { jobKey } from '../../wire/jobs/derivation.ts'
import { resolveDerivation } from '../../wire/jobs/derivation-fields.ts'
import type { SlotJob } from '../../wire/work/slot-leases.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { executingNodeOf, type Attempt, type Request, type Step } from '../state/model.ts'
import type { Session } from './sessions.ts'

/** Time that a client has to submit a job after its worker has first reported it. */
const SUBMIT_MS = 30_000
/** Maximum number of jobs that wait for their submission. Beyond it, the oldest is judged at once. */
const WAITING_MAX = 65_536
/** Maximum number of remembered verdicts. A job that still runs when its verdict is dropped is judged again. */
const REFUSED_MAX = 16_384

interface Waiting extends Pick<SlotJob, 'name' | 'jobKey'> {
  readonly id: string
  readonly slot: Attempt
  readonly session: Session | undefined
  readonly dueAtMs: number
}

const attemptOf = ({ finished, running }: SlotJob): string | undefined =>
  (finished ?? running)?.attempt

export class UnrecordedJobs {
  readonly #context: SchedulerContext
  /** By attempt id, in the order of their deadlines. */
  readonly #waiting = new BoundedMap<string, Waiting>(WAITING_MAX, (_, job) => this.#judge([job]))
  readonly #refused = new BoundedMap<string, true>(REFUSED_MAX)
  /** Not after the first deadline. */
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Call after each try to record a report as an attempt. */
  note(slot: Attempt, reported: SlotJob, session: Session | undefined): void {
    const { state, eventTime } = this.#context
    const id = attemptOf(reported)
    if (id === undefined) return
    if (state.attempts.has(id)) this.#waiting.delete(id)
    else if (!this.#waiting.has(id) && !this.#refused.has(id)) {
      const dueAtMs = eventTime.nowMs + SUBMIT_MS
      this.#waiting.set(id, {
        id,
        slot,
        session,
        dueAtMs,
        name: reported.name,
        jobKey: reported.jobKey,
      })
      this.nextDeadlineMs = Math.min(this.nextDeadlineMs, dueAtMs)
    }
  }

  isRefused(attempt: string): boolean {
    return this.#refused.has(attempt)
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    if (nowMs < this.nextDeadlineMs) return
    const due: Waiting[] = []
    for (const job of this.#waiting.values()) {
      if (job.dueAtMs > nowMs) break
      this.#waiting.delete(job.id)
      due.push(job)
    }
    this.nextDeadlineMs = this.#waiting.values().next().value?.dueAtMs ?? Number.POSITIVE_INFINITY
    this.#judge(due)
  }

  #judge(due: readonly Waiting[]): void {
    for (const [slot, all] of Map.groupBy(due, (job) => job.slot)) {
      const request = slot.job.slot?.like.request
      if (request === undefined) continue
      const jobs = all.filter((job) => !wasSubmitted(job, request))
      if (jobs.length === 0) continue
      for (const { id } of jobs) this.#refused.set(id, true)
      const { id, user } = request.wire
      this.#context.ask({
        type: 'unrecorded',
        request: id,
        user,
        node: executingNodeOf(slot).name,
        jobs,
      })
    }
  }
}

/** Whether the job is listed although this run is not, as after a cache hit or a cancel. Its name alone proves nothing. */
const wasSubmitted = (job: Waiting, request: Request): boolean =>
  [request, ...(job.session?.requests ?? [])].some(
    ({ steps }) => keyOf(steps.get(job.name)) === job.jobKey,
  )

function keyOf(step: Step | undefined): string | undefined {
  if (step?.job !== undefined) return step.job.key
  const resolved = step && resolveDerivation(step.derivation, () => undefined)
  return resolved && jobKey(resolved)
}
