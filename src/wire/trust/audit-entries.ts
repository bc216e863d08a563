/** The audit log. `GET /api/deeds` returns its entries, newest first. */
import * as z from 'zod'

export const AUDIT_ENTRIES_MAX = 10_000

export const AuditEntry = z.object({
  at: z.string(),
  /** The acting member, or a user of its node. */
  by: z.string(),
  /** The operation, e.g. `submit` or `drain`. */
  did: z.string(),
  /** The operation's target; empty if there is none. */
  to: z.string(),
  /** Details given with the operation. */
  note: z.string(),
  /** Why the operation was refused. */
  denied: z.string().optional(),
})
export type AuditEntry = z.infer<typeof AuditEntry>

export const AuditQuery = z.object({
  user: z.string().optional(),
  sinceWallMs: z.coerce.number().min(0).default(0),
  limit: z.coerce.number().int().min(1).max(AUDIT_ENTRIES_MAX).default(100),
})
export type AuditQuery = z.infer<typeof AuditQuery>
