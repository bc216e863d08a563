/** Rules for sharing a job that uses secrets: its steps must name the same secrets and, by default, belong to the same request. */
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { isOutdatedNixBuild } from '../../wire/jobs/nix-revision.ts'
import type { Job, Step } from './model.ts'

/** Returns the names of the derivation's secrets, sorted and deduplicated. */
export function credentialsOf({ run }: Pick<Derivation, 'run'>): readonly string[] {
  return [...new Set(run.credentials)].toSorted()
}

/** Whether the derivation bypasses the action cache and is not shared with other requests. */
export function hasPrivateResult({ run }: Pick<Derivation, 'run'>): boolean {
  const { credentials = [], cache = credentials.length === 0 } = run
  return !cache
}

export function secretsAllowSharing({ derivation, request }: Step, job: Job): boolean {
  if (hasPrivateResult(derivation) !== job.isPrivate) return false
  if (credentialsOf(derivation).join() !== job.credentials.join()) return false
  // Check all steps that refer to the job, since the one that created it may no longer be a waiter.
  return !job.isPrivate || [...job.shownBy].every((step) => step.request === request)
}

/** Whether the job may use an existing result instead of running. */
export function acceptsCachedResult(job: Job): boolean {
  return !job.rebuild && !job.isPrivate && !isOutdatedNixBuild(job.resolved)
}

export function isCacheable(job: Job): boolean {
  if (job.keepsCached) return false
  if (!job.isPrivate) return true
  if (job.credentials.length > 0) return false
  return [...job.waiters].some(({ request }) => request.wire.replacesCached === true)
}
