/**
 * Blocks poison jobs. After three nodes have crashed while running a job, it fails in every request until a user
 * retries it or a day has passed.
 */
import type { Digest } from '../../wire/core/digest.ts'
import type { AttemptLossCause } from '../../wire/work/journal-records.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { RequestFinisher } from './requests.ts'
import { failureOf, type Attempt, type Job } from '../state/model.ts'
import type { NodeCrash } from '../state/durable-node-state.ts'

/** Number of node crashes after which a job is blocked. */
const DEATHS_OF_ONE_JOB_MAX = 3
/** How long a node crash counts against a job. */
const DEATH_MS = 24 * 3600 * 1000

export class PoisonJobs {
  readonly #context: SchedulerContext
  readonly #requests: RequestFinisher

  constructor(context: SchedulerContext, requests: RequestFinisher) {
    this.#context = context
    this.#requests = requests
  }

  /** Records a crash against the job if the attempt was lost because its node died. */
  ended({ id, job, node, runner }: Attempt, cause: AttemptLossCause | undefined): void {
    if (cause !== 'died') return
    const { wallMs } = this.#context.eventTime
    this.#context.fact({
      type: 'killed',
      key: job.key,
      attempt: id,
      node: runner ?? node,
      atWall: wallMs,
    })
  }

  deathsOf(key: Digest): readonly NodeCrash[] {
    const { wallMs } = this.#context.eventTime
    const deaths = this.#context.state.nodeFacts.deaths.get(key) ?? []
    return deaths.filter(({ atWall }) => wallMs - atWall < DEATH_MS)
  }

  /** Fails all waiters of the job if too many nodes died while they ran it. Returns true if it did. */
  stop(job: Job): boolean {
    const deaths = this.deathsOf(job.key)
    if (deaths.length < DEATHS_OF_ONE_JOB_MAX) return false
    const names = [...new Set(deaths.map(({ node }) => node.name))].join(', ')
    for (const step of [...job.waiters])
      this.#requests.fail(
        step,
        failureOf(
          step,
          'MESH0507',
          `${step.derivation.name} is given to no node any more: ${deaths.length} times the node that ran it died (${names})`,
        ),
      )
    return true
  }
}

/** Classifies a lost attempt: `died` if it had started and its node did not shut down gracefully. */
export function classifyLostAttempt(attempt: Attempt, leftOrderly: boolean): AttemptLossCause {
  // An unconfirmed attempt may never have reached its node, or may predate a coordinator restart.
  const hasBegun = attempt.confirmed && attempt.state !== 'leased'
  return hasBegun && !leftOrderly ? 'died' : 'unheard'
}
