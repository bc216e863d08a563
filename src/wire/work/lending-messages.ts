/** What a child reports about lending: the idle CPUs of its subtree, and the state of its mirrors (ADR 74). */
import * as z from 'zod'
import { AttemptId, PeerId, text } from '../core/names.ts'

/** Maximum number of mirrors, and of offers, in one message. */
export const MIRRORS_MAX = 4096

export const MIRROR_END_CHARS_MAX = 256

const count = z.int().min(0)

/** A worker below a relay that has idle CPUs, a mirror, or a build that asks for lenders. */
const LenderOffer = z.object({
  peerId: PeerId,
  /** Indexes into the environments of the same message. */
  environments: z.array(count).max(64),
  speed: z.number().min(0.01).max(100),
  /** The CPUs that no job has. Absent if the worker is drained, full or in quarantine. */
  idleCpus: count.max(4096).optional(),
})
export type LenderOffer = z.infer<typeof LenderOffer>

const MirrorReport = z.object({
  attempt: AttemptId,
  /** Why the mirror has ended; absent while it runs. */
  ended: text(MIRROR_END_CHARS_MAX).optional(),
})
export type MirrorReport = z.infer<typeof MirrorReport>

export const LendingState = z.object({
  /** The mirrors of the parent's last message that have reached their workers. */
  mirrors: z.array(MirrorReport).max(MIRRORS_MAX).optional(),
  /** Set by a relay while its parent seeks lenders. */
  offers: z.array(LenderOffer).max(MIRRORS_MAX).optional(),
})
export type LendingState = z.infer<typeof LendingState>
