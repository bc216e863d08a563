/** Formats the note shown next to a job's state: its wait reason, error or operator override. */
import { plural } from '../base/units.ts'
import type { JobView } from '../wire/api/api.ts'
import { decisiveAttempt } from '../wire/api/decisive-attempt.ts'

export function jobNote(job: JobView): string {
  if (job.held !== undefined && job.state === 'waiting') return heldText(job.held)
  if (job.why !== undefined) return job.why.text
  if (job.blockedBy !== undefined) {
    const { name, job: id, state } = job.blockedBy
    return `it needs ${name}, which ${state === 'failed' ? 'failed' : 'was cancelled'} (${id})`
  }
  if (job.paused !== undefined) return `paused: ${job.paused}`
  if (job.slots !== undefined && job.state === 'running')
    return `${decisiveAttempt(job.attempts)?.cpus ?? '?'} of ${plural(job.slots.cpus, 'CPU')} (${job.slots.by})`
  if (job.isIncomplete === true && job.state === 'done')
    return 'incomplete: it lacks inputs that failed'
  return job.state === 'failed'
    ? (decisiveAttempt(job.attempts)?.error ?? failureText(job))
    : retries(job)
}

/** Formats a job's failure like an attempt's error. Other users' jobs have only the code. */
const failureText = ({ failure }: JobView): string =>
  failure === undefined ? '' : [failure.code, failure.message].filter(Boolean).join(': ')

export const heldText = ({ by, reason }: NonNullable<JobView['held']>): string =>
  `held by ${by}${reason === '' ? '' : `: ${reason}`}`

const retries = (job: JobView): string =>
  job.attempts.length > 1 ? `attempt ${job.attempts.length}` : ''
