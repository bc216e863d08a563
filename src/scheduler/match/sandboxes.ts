/** Finds the revision of the sandbox that an attempt or a vote has used. Only its action's digest records that. */
import { findSandboxRevision } from '../../wire/jobs/action.ts'
import type { SandboxRevision } from '../../wire/jobs/sandbox-revision.ts'
import type { VoteWire } from '../../wire/work/journal-records.ts'
import { isAttemptLive, type Attempt, type Job } from '../state/model.ts'

export const sandboxOfAttempt = ({
  job,
  system,
  machine,
  kernel,
  action,
}: Attempt): SandboxRevision =>
  findSandboxRevision(job.resolved, { system, machine, vm: { kernel } }, action)

export function sandboxOfVote(
  { attempts, resolved }: Job,
  { action, system }: Pick<VoteWire, 'action' | 'system'>,
): SandboxRevision {
  const attempt = attempts.find((one) => one.action === action)
  return attempt ? sandboxOfAttempt(attempt) : findSandboxRevision(resolved, { system }, action)
}

/** Returns the revision of the first build of a job under verification, since only equal actions can be compared. */
export function verificationSandboxOf(job: Job): SandboxRevision {
  if (job.votesWanted <= 1) return undefined
  const first = job.votes[0] ?? job.attempts.find(isAttemptLive)
  return first && sandboxOfVote(job, first)
}
