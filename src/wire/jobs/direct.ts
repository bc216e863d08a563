/**
 * Direct jobs. A client names a session in the parts of its open request. The root then leases slots on workers to that
 * session, and the client sends its jobs straight to them (ADR 36).
 */
import * as z from 'zod'
import type { Derivation } from './derivation.ts'
import { DigestHex, sha256, type Digest } from '../core/digest.ts'
import { DerivationName, NodeName, PeerId } from '../core/names.ts'

/** Random id of one client process within one request. */
export const SessionId = z.string().regex(/^s-[a-z0-9]{16}$/)

/** Returns whether a job uses a VM, verification or secrets, so that only the root may run it or look it up. */
export const needsRootScheduling = ({ vm, run }: Derivation): boolean =>
  vm !== undefined || (run.verify ?? 1) > 1 || (run.credentials ?? []).length > 0

/** Hashes a job's requirements; jobs with equal hashes share slots. Undefined if it cannot be a direct job. */
export function slotKindOf(derivation: Derivation): Digest | undefined {
  const { builder, env, system, hosts, sealed, network, tools, needs, image = [] } = derivation
  const isPlain =
    !needsRootScheduling(derivation) &&
    derivation.variants.length === 0 &&
    !builder.startsWith('builtin:') &&
    needs.cpus.min === needs.cpus.max &&
    [...Object.values(derivation.inputs), ...image].every(({ kind }) => kind === 'entry')
  if (!isPlain) return undefined
  const resources = [needs.cpus.min, needs.memoryBytes, needs.diskBytes, needs.features]
  const programs = image.length > 0 ? 'image' : [builder, env['PATH'], tools]
  return sha256(JSON.stringify([system, hosts, sealed, network, resources, programs]))
}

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
