/** `POST /api/cache-hits`, HitQuery → Hits: looks up jobs in the action cache without a request, and without the root. */
import * as z from 'zod'
import { DerivationJson } from './derivation.ts'
import { EntryJson } from '../core/tree.ts'

export const HIT_JOBS_MAX = 256

export const HitQuery = z.object({
  derivations: z.array(DerivationJson).max(HIT_JOBS_MAX),
  /** Fetches no outputs, so a result also counts if only its worker has them, or no node. */
  indexOnly: z.boolean().optional(),
})
export type HitQuery = z.infer<typeof HitQuery>

/** For each derivation its outputs, or null. */
export const Hits = z.object({ outputs: z.array(z.record(z.string(), EntryJson).nullable()) })
export type Hits = z.infer<typeof Hits>
