/** `POST /api/cache-hits`: looks up jobs in the action cache without creating a request or contacting the root. */
import * as z from 'zod'
import { DerivationJson } from './derivation.ts'
import { EntryJson } from '../core/tree.ts'

export const HIT_JOBS_MAX = 256

export const HitQuery = z.object({
  derivations: z.array(DerivationJson).max(HIT_JOBS_MAX),
  /** Check only the index: report a hit without fetching its outputs, even if they may be unavailable. */
  indexOnly: z.boolean().optional(),
})
export type HitQuery = z.infer<typeof HitQuery>

/** Each derivation's cached outputs, or null for a miss. */
export const Hits = z.object({ outputs: z.array(z.record(z.string(), EntryJson).nullable()) })
export type Hits = z.infer<typeof Hits>
