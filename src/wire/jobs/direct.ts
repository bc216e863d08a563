/**
 * Direct jobs. A client names a session in the parts of its open request. The root then leases slots on workers to that
 * session, and the client sends its jobs straight to them (docs/compile-path.md).
 */
import * as z from 'zod'
import { DigestHex } from '../core/digest.ts'
import { DerivationName, NodeName, PeerId } from '../core/names.ts'

/** Random id of one client process within one request. */
export const SessionId = z.string().regex(/^s-[a-z0-9]{16}$/)

/** One worker's slots for jobs with the same requirements. */
export const SlotPool = z.object({
  shape: DigestHex,
  peerId: PeerId,
  name: NodeName,
  /** The worker's encoded `PeerRecord`. */
  record: z.base64().max(16_384),
  /** Attempt ids of the slots, except slots that the root has asked to end. */
  slots: z.array(z.string()),
  /** The speed of one of the worker's CPUs, relative to the reference machine. */
  speed: z.number().positive().optional(),
})
export type SlotPool = z.infer<typeof SlotPool>

/** Session update from root to client. Updates may repeat, and each new event stream starts with the full state. */
export const DirectSessionUpdate = z.object({
  session: SessionId,
  /** Jobs that missed the cache, and that the client is to send to a slot. */
  cleared: z.array(DerivationName),
  /** Jobs that the client must not start: they are held, or the root runs them. A later update may allow them. */
  withheld: z.array(DerivationName),
  /** All of the session's slots, grouped by worker and requirements; omitted if unchanged. */
  pools: z.array(SlotPool).optional(),
})
export type DirectSessionUpdate = z.infer<typeof DirectSessionUpdate>

export const RETURNED_JOBS_MAX = 10_000

/** Body of `POST /api/requests/ID/return`, which hands direct jobs back to the root for normal scheduling. */
export const ReturnDirectJobsRequest = z.object({
  session: SessionId,
  names: z.array(DerivationName).max(RETURNED_JOBS_MAX),
})
export type ReturnDirectJobsRequest = z.infer<typeof ReturnDirectJobsRequest>
