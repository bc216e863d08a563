/** `POST /api/cache-hits`: looks up jobs in the action cache without creating a request or contacting the root. */
import * as z from 'zod'
import { DerivationJson } from './derivation.ts'
import { EntryJson } from '../core/tree.ts'

export const CACHE_LOOKUP_JOBS_MAX = 256

export const CacheLookupRequest = z.object({
  derivations: z.array(DerivationJson).max(CACHE_LOOKUP_JOBS_MAX),
  /** Check only the index: report a hit without fetching its outputs, even if they may be unavailable. */
  indexOnly: z.boolean().optional(),
})
export type CacheLookupRequest = z.infer<typeof CacheLookupRequest>

/** Each derivation's cached outputs, or null for a miss. */
export const CacheLookupResponse = z.object({
  outputs: z.array(z.record(z.string(), EntryJson).nullable()),
})
export type CacheLookupResponse = z.infer<typeof CacheLookupResponse>

/** `POST /api/confirmed-hits` asks the root instead. A node that stands in for an unreachable root answers null. */
export const ConfirmedLookupRequest = CacheLookupRequest.pick({ derivations: true })
export const ConfirmedLookupResponse = z.object({
  hits: z
    .array(
      z
        .object({
          outputs: z.record(z.string(), EntryJson),
          /** The time of the original run, or its CPU time if that is less. */
          cachedMs: z.number().min(0),
        })
        .nullable(),
    )
    .nullable(),
})
export type ConfirmedLookupResponse = z.infer<typeof ConfirmedLookupResponse>
