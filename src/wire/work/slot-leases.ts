/** Slots between the root and a worker: the terms in a lease, and `POST /api/slot-reports`. */
import * as z from 'zod'
import { DigestBytes } from '../core/digest.ts'
import { SessionId } from '../jobs/direct.ts'
import { AttemptId, DerivationName, PeerId, text } from '../core/names.ts'
import { FinishedAttempt, RunningAttempt } from './work-messages.ts'

export const SlotLeaseTerms = z.object({
  session: SessionId,
  shape: z.string(),
  /** The node that may send jobs, and its user. */
  holder: PeerId,
  user: text(256),
  request: z.string(),
})
export type SlotLeaseTerms = z.infer<typeof SlotLeaseTerms>

const SlotJob = z.object({
  /** The attempt that holds the slot. */
  slot: AttemptId,
  name: DerivationName,
  jobKey: DigestBytes,
  action: DigestBytes,
  startedAtWall: z.int().min(0),
  /** Exactly one of `running` and `finished` is set. The worker chooses the job's attempt id. */
  running: RunningAttempt.optional(),
  finished: FinishedAttempt.optional(),
  /** Set on a running job if its slot was recalled and will start no other. */
  isLast: z.boolean().optional(),
})
export type SlotJob = z.infer<typeof SlotJob>
export const SlotJobs = z.array(SlotJob).max(1_024)

/** A worker's report of its direct jobs, as CBOR. Finished jobs are repeated until the root answers a report. */
export const SlotReport = z.object({ node: PeerId, jobs: z.base64() })
export type SlotReport = z.infer<typeof SlotReport>
/** The root's response: the minimum delay before the next report, and attempts to cancel. */
export const SlotReportResponse = z.object({ againMs: z.int().min(0), cancel: z.array(AttemptId) })
