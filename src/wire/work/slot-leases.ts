/** Slots between the root and a worker: the terms in a lease, and `POST /api/slot-reports`. */
import * as z from 'zod'
import { DigestBytes } from '../core/digest.ts'
import { SessionId } from '../jobs/direct.ts'
import { AttemptId, DerivationName, PeerId, text } from '../core/names.ts'
import { FinishedAttempt, RunningAttempt } from './work-messages.ts'

/** The action of a slot has this variable, with `SlotTerms` as JSON. Relays of any version pass it on. */
export const SLOT_VARIABLE = 'mesh_slot'

export const SlotTerms = z.object({
  session: SessionId,
  shape: z.string(),
  /** The node that may send jobs, and its user. */
  holder: PeerId,
  user: text(256),
  request: z.string(),
})
export type SlotTerms = z.infer<typeof SlotTerms>

const SlotJob = z.object({
  /** The attempt that holds the slot. */
  slot: AttemptId,
  name: DerivationName,
  jobKey: DigestBytes,
  action: DigestBytes,
  startedAtWall: z.int().min(0),
  /** One of the two is present. The worker chooses the id of the job's own attempt. */
  running: RunningAttempt.optional(),
  finished: FinishedAttempt.optional(),
  /** With `running`: the slot is recalled, and starts no job after this one. */
  isLast: z.boolean().optional(),
})
export type SlotJob = z.infer<typeof SlotJob>
export const SlotJobs = z.array(SlotJob).max(1_024)

/** `jobs` is the CBOR of `SlotJobs`. A worker repeats finished jobs until a report is answered. */
export const SlotReport = z.object({ node: PeerId, jobs: z.base64() })
/** The root asks for the next report no sooner than this, and has these attempts stopped. */
export const SlotsReported = z.object({ againMs: z.int().min(0), cancel: z.array(AttemptId) })
