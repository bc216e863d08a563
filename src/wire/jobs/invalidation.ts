/**
 * `POST /api/doubts`, Doubt → Doubted: a worker found a damaged blob in its store, and takes back the results that it
 * built while it may have used the blob. The owner forgets those results: their jobs are built again when a request
 * needs them.
 */
import * as z from 'zod'

/** Milliseconds since the epoch, by the worker's clock. */
export const Doubt = z.object({
  sinceWallMs: z.number().min(0),
  untilWallMs: z.number().min(0),
})
export type Doubt = z.infer<typeof Doubt>

export const Doubted = z.object({ forgotten: z.int().min(0) })
export type Doubted = z.infer<typeof Doubted>
