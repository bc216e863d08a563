/** The response of `GET /api/requests/ID/misses`: why actions of a build were not cache hits. */
import * as z from 'zod'

export const ActionMiss = z.object({
  job: z.string(),
  name: z.string(),
  /** The last build that had the same action, if the root still lists one. */
  earlier: z.object({ request: z.string(), user: z.string() }).optional(),
  reasons: z.array(z.string()),
})
export type ActionMiss = z.infer<typeof ActionMiss>

export const ActionMisses = z.object({
  /** The earliest misses, which usually cause the later ones. */
  actions: z.array(ActionMiss),
  hasMore: z.boolean(),
})
export type ActionMisses = z.infer<typeof ActionMisses>
