/**
 * Retries jobs that ran out of memory: with twice as much, up to the size of the largest matching node, and with half
 * as many parallel jobs, down to their minimum.
 */
import { formatSize } from '../../base/units.ts'
import type { FinishedAttempt } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { AttemptFinisher } from './attempts.ts'
import { isOutOfMemory, memoryAtOomBytes } from '../state/run-statistics.ts'
import { mayEverStart } from '../match/match.ts'
import type { Attempt } from '../state/model.ts'
import { requirementOf } from '../match/requirements.ts'
import { cpuRangeOf } from '../state/cpu-range.ts'

/** Maximum number of times that a job's memory is doubled. */
const DOUBLINGS_MAX = 4

type Failed = Extract<FinishedAttempt['outcome'], { kind: 'failed' }>

type Told = {
  readonly measured?: Attempt['measured']
  readonly usage: Attempt['usage']
}

export class OutOfMemoryRetry {
  readonly #context: SchedulerContext
  readonly #attempts: AttemptFinisher

  constructor(context: SchedulerContext, attempts: AttemptFinisher) {
    this.#context = context
    this.#attempts = attempts
  }

  /**
   * To be called when a live attempt has failed. If it ran out of memory, and a node has more or it can run fewer
   * jobs, this ends the attempt, changes the job and returns undefined. Otherwise it returns the failure, with the sizes
   * that were tried.
   */
  failed(attempt: Attempt, finished: FinishedAttempt, outcome: Failed): Failed | undefined {
    const { job } = attempt
    if (outcome.code !== 'MESH0404' || job.waiters.size === 0) return outcome
    const hadBytes = shortOf(attempt, finished)
    const short = job.attempts.filter((other) => other !== attempt && isOutOfMemory(other))
    const largestBytes = this.#largestMemory(attempt)
    const nextBytes = Math.min(2 * hadBytes, largestBytes)
    const isRaised = nextBytes > hadBytes && short.length < DOUBLINGS_MAX
    const jobsMax = fewerJobsOf(attempt, finished, { isLastResort: !isRaised })
    if (isRaised || jobsMax !== undefined) {
      const next = [
        ...(isRaised ? [formatSize(nextBytes)] : []),
        ...(jobsMax === undefined ? [] : [`a job count of ${jobsMax}`]),
      ].join(' and ')
      const said = `ran out of memory with ${formatSize(hadBytes)}, and is tried again with ${next}`
      for (const { request, derivation } of job.waiters)
        this.#context.notice(request, `${derivation.name} ${said}`)
      this.#attempts.end(
        attempt,
        'failed',
        `${outcome.code}: ${outcome.message}; tried again with ${next}`,
        finished,
      )
      this.#context.fact({
        type: 'raised',
        job: job.id,
        memoryBytes: isRaised ? nextBytes : job.memoryFloorBytes,
        ...(jobsMax === undefined ? {} : { jobsMax }),
      })
      return undefined
    }
    const sizes = [...short.map((other) => shortOf(other, other)), hadBytes].map(formatSize)
    const end =
      nextBytes > hadBytes
        ? `it is not doubled more than ${DOUBLINGS_MAX} times`
        : `no node that matches has more than ${formatSize(largestBytes)}`
    const message = `${outcome.message}; tried with ${[...new Set(sizes)].join(', ')}; ${end}`
    return { ...outcome, message: message.slice(0, 4096).toWellFormed() }
  }

  /** Returns the most memory of any node that meets the job's other requirements. */
  #largestMemory({ job }: Attempt): number {
    if (job.waiters.size === 0) return 0
    const requirement = { ...requirementOf(job.waiters), memoryBytes: 0 }
    let largest = 0
    for (const node of this.#context.nodes.values())
      if (node.capacity.memoryBytes > largest && mayEverStart(requirement, node))
        largest = node.capacity.memoryBytes
    return largest
  }
}

function shortOf(attempt: Attempt, { measured, usage }: Told): number {
  return memoryAtOomBytes(attempt, measured?.memoryBytes ?? usage?.maxRssBytes ?? 0)
}

/** Returns half the parallel jobs that the attempt ran; undefined if it ran its minimum, or its worker did not tell. */
function fewerJobsOf(
  { job }: Attempt,
  { measured }: FinishedAttempt,
  { isLastResort }: { readonly isLastResort: boolean },
): number | undefined {
  const { min, max } = cpuRangeOf(job)
  const { width = 0, jobs = 0, usualJobs = Infinity } = measured?.parallel ?? {}
  // A worker's report cannot raise the count, so the retries end. A raised count falls at least to the usual one.
  const most = Math.min(job.jobsMax ?? max, 2 * usualJobs)
  const had = Math.min(width, most)
  if (had > min) return Math.max(min, Math.floor(had / 2))
  // A program may allocate the buffers of all its jobs before it starts any.
  return isLastResort && Math.min(jobs, most) > min ? min : undefined
}
