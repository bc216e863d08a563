/**
 * `POST /api/doubts`: a worker that found a corrupt blob invalidates the results that it built while it may have used
 * the blob. Those jobs are rebuilt when next needed.
 */
import * as z from 'zod'

/** The period whose results are invalid, in Unix milliseconds by the worker's clock. */
export const Invalidation = z.object({
  sinceWallMs: z.number().min(0),
  untilWallMs: z.number().min(0),
})
export type Invalidation = z.infer<typeof Invalidation>

export const InvalidationResponse = z.object({ forgotten: z.int().min(0) })
export type InvalidationResponse = z.infer<typeof InvalidationResponse>
