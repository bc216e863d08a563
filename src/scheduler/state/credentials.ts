/**
 * Which steps may share a run of a build that is given secrets: only steps that name the same secrets, and by default
 * only steps of one request.
 */
import type { Derivation } from '../../wire/jobs/derivation.ts'
import type { Job, Step } from './model.ts'

/** Names of the secrets that its build is given; sorted, no duplicates. */
export function credentialsOf({ run }: Pick<Derivation, 'run'>): readonly string[] {
  return [...new Set(run.credentials)].toSorted()
}

/** Whether its run is for its own request alone: it takes no stored result, and leaves none. */
export function isPrivate({ run }: Pick<Derivation, 'run'>): boolean {
  const { credentials = [], cache = credentials.length === 0 } = run
  return !cache
}

/** Whether the step may wait at the job, for all that both say of secrets. */
export function mayUseRun({ derivation, request }: Step, job: Job): boolean {
  if (isPrivate(derivation) !== job.isPrivate) return false
  if (credentialsOf(derivation).join() !== job.credentials.join()) return false
  // The step that began the job may have left. The request that may see it stays the same.
  return !job.isPrivate || [...job.shownBy].every((step) => step.request === request)
}

/** Whether a result that is stored, or that others answered for, will do for the job. */
export function takesStored(job: Job): boolean {
  return !job.rebuild && !job.isPrivate
}

/** Whether the result of the job goes into the action cache. */
export function isCacheable(job: Job): boolean {
  if (job.keepsCached) return false
  if (!job.isPrivate) return true
  if (job.credentials.length > 0) return false
  return [...job.waiters].some(({ request }) => request.wire.replacesCached === true)
}
