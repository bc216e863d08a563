/** The direct path as the API and the gateways of a node use it. */
import type { DirectJob, DirectOutcome } from '../../wire/direct-jobs.ts'

export interface DirectJobs {
  /** Runs the job in a slot of its worker. An abort cancels the job, and throws the signal's reason. */
  run(job: DirectJob, user: string, signal: AbortSignal): Promise<DirectOutcome>
  /** Ends the session's slots on the workers that got its jobs. Never rejects. */
  release(session: string, user: string): Promise<void>
}
