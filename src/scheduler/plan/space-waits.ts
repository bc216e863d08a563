/** Fails a job that has waited too long for a worker with room in its store (docs/blob-path.md). */
import { formatDuration } from '../../base/units.ts'
import { SPACE_WAIT_MS } from '../../wire/work/work-messages.ts'
import { mayEverStart } from '../match/match.ts'
import { jobClassIdOf } from '../match/requirement-wire.ts'
import { hasShortage, shortageFor } from '../nodes/shortage.ts'
import type { JobClass } from '../queue/classes.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import { failureOf, isImpatient, waitingSinceOf, type Request, type Step } from '../state/model.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { JobClassAnnouncer } from '../tree/job-class-announcer.ts'
import type { RequestFinisher } from '../work/requests.ts'

/** A full node needs up to this time to notice that some of its blobs are no longer needed. */
const RELEASE_MS = 15_000

interface Overdue {
  readonly step: Step
  readonly waitedMs: number
  readonly why: string
}

export const spaceLimitOf = ({ request }: Step): number =>
  isImpatient(request) ? RELEASE_MS : SPACE_WAIT_MS

const hasOutputs = ({ steps }: Request): boolean =>
  steps.loaded().some(({ outputs }) => outputs !== undefined)

export class SpaceWaits {
  readonly #context: SchedulerContext
  readonly #queues: JobClassQueues
  readonly #requests: RequestFinisher
  readonly #announcer: Pick<JobClassAnnouncer, 'has'>
  /** Since when each class has had only workers that are full and idle. */
  #sinceMs = new Map<JobClass, number>()
  #releasedAtMs = Number.NEGATIVE_INFINITY
  /** Number of classes compared with every node so far. Tests use it to measure cost. */
  visitCount = 0

  constructor(
    context: SchedulerContext,
    queues: JobClassQueues,
    requests: RequestFinisher,
    announcer: Pick<JobClassAnnouncer, 'has'>,
  ) {
    this.#announcer = announcer
    this.#context = context
    this.#queues = queues
    this.#requests = requests
  }

  /** Returns when the step fails, if it waits for space. */
  deadlineOf(step: Step): number | undefined {
    const { job } = step
    const jobClass = job && this.#queues.of(job)
    const sinceMs = jobClass && this.#sinceMs.get(jobClass)
    return job && sinceMs !== undefined
      ? Math.max(sinceMs, waitingSinceOf(step, job)) + spaceLimitOf(step)
      : undefined
  }

  sweep(): void {
    const overdue = this.#findOverdue()
    if (overdue.length === 0) return
    // The outputs of one request may be what the others lack. So it fails first, and they get more time, up to a limit.
    const { nowMs } = this.#context.eventTime
    const isReleasing = nowMs - this.#releasedAtMs < RELEASE_MS
    const requests = new Set(overdue.map(({ step }) => step.request))
    const first = isReleasing
      ? undefined
      : [...this.#context.state.active].findLast((one) => requests.has(one) && hasOutputs(one))
    if (first !== undefined) this.#releasedAtMs = nowMs
    for (const { step, waitedMs, why } of overdue) {
      const isSpared = (isReleasing || first !== undefined) && step.request !== first
      if (step.phase !== 'open' || (isSpared && waitedMs < 2 * SPACE_WAIT_MS)) continue
      const text = `found no room for ${formatDuration(spaceLimitOf(step))}: ${why}`
      this.#requests.fail(step, failureOf(step, 'MESH0503', text))
    }
  }

  #findOverdue(): Overdue[] {
    const { nodes, eventTime, isRecovering } = this.#context
    const before = this.#sinceMs
    this.#sinceMs = new Map()
    const short = [...nodes.values().filter((node) => hasShortage(this.#context, node))]
    if (isRecovering || short.length === 0) return []
    const overdue: Overdue[] = []
    for (const jobClass of this.#queues.all) {
      const { requirement, cut } = jobClass
      if (!short.some((node) => mayEverStart(requirement, node))) continue
      this.visitCount += 1
      const allowed = nodes.values().filter(({ peerId }) => !cut.has(peerId))
      const key = jobClassIdOf(requirement)
      const classId = this.#announcer.has(key) ? key : undefined
      const shortage = shortageFor(this.#context, { classId, requirement }, allowed)
      if (shortage === undefined || shortage.isBusy) continue
      const sinceMs = before.get(jobClass) ?? eventTime.nowMs
      this.#sinceMs.set(jobClass, sinceMs)
      if (eventTime.nowMs - sinceMs < RELEASE_MS) continue
      const why = `each online worker that could run it is full; on ${shortage.node}, ${shortage.note}`
      for (const { job } of jobClass.all())
        for (const step of job.phase === 'waiting' && job.slot === undefined ? job.waiters : []) {
          const waitedMs = eventTime.nowMs - Math.max(sinceMs, waitingSinceOf(step, job))
          if (waitedMs >= spaceLimitOf(step)) overdue.push({ step, waitedMs, why })
        }
    }
    return overdue
  }
}
