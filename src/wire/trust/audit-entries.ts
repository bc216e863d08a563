/** Who did what: `GET /api/deeds` with `user`, `since` and `limit` gives Deed[], the newest first. */
import * as z from 'zod'

export const DEEDS_MAX = 10_000

export const Deed = z.object({
  at: z.string(),
  /** The member, or a user of its node. */
  by: z.string(),
  /** Such as `submit`, or `drain`. */
  did: z.string(),
  /** To what; empty where there is nothing to name. */
  to: z.string(),
  /** What was said with it. */
  note: z.string(),
  /** Why it was refused. */
  denied: z.string().optional(),
})
export type Deed = z.infer<typeof Deed>

export const DeedQuery = z.object({
  user: z.string().optional(),
  sinceWallMs: z.coerce.number().min(0).default(0),
  limit: z.coerce.number().int().min(1).max(DEEDS_MAX).default(100),
})
export type DeedQuery = z.infer<typeof DeedQuery>
