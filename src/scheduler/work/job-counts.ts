/** Computes the job counts that a lease allows its builder. */
import type { JobCounts } from '../../wire/work/build-load.ts'
import { cpuRangeOf } from '../state/cpu-range.ts'
import type { Estimates } from '../state/estimates.ts'
import type { Job } from '../state/model.ts'
import { getsWholeWorker } from '../queue/run-time.ts'

/** Returns undefined for a job with a fixed number of CPUs. */
export function jobCountsOf(job: Job, estimates: Estimates): JobCounts | undefined {
  const [step] = job.waiters
  const { min, max, asked } = cpuRangeOf(job)
  if (step === undefined || max <= min) return undefined
  // A count that a user has set for this job counts for more than what was learnt from earlier ones.
  const { bytesPerJob } = asked === undefined ? estimates.of(step.derivation) : {}
  return {
    min,
    max,
    readsOnce: getsWholeWorker(job),
    ...(job.jobsMax !== undefined && { limit: job.jobsMax }),
    ...(bytesPerJob !== undefined && { bytesPerJob }),
  }
}
