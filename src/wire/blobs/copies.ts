/** The reasons for which blobs are replicated, and the state of replication as `mesh status` shows it. */
import * as z from 'zod'

/** Reasons for replicating a blob, in priority order. */
export const COPY_REASONS = [
  'hand-over',
  'request',
  'upload',
  'cache',
  'space',
  'source',
  'image',
  'pin',
  'output',
  'bucket',
  'log',
] as const
export type CopyReason = (typeof COPY_REASONS)[number]

/** What a store does before it confirms a copy. By default its file must be unchanged, and hashed within a day. */
export const CopyProof = z.object({
  /** Only looks into the index. This finds absent blobs quickly, and never justifies deleting another copy. */
  isIndexOnly: z.boolean().optional(),
  hashedWithinMs: z.int().min(0).optional(),
})
export type CopyProof = z.infer<typeof CopyProof>

const COPY_PROBLEMS_MAX = 16
export const COPY_PROBLEM_CHARS_MAX = 1_024

export const ReplicationStatus = z.object({
  /** Number of pending copies of files and directories. */
  waiting: z.int().nonnegative(),
  /** Copies that cannot be made, because no connected node has the original. */
  unavailable: z.int().nonnegative(),
  problems: z.array(z.string().max(COPY_PROBLEM_CHARS_MAX)).max(COPY_PROBLEMS_MAX),
})
export type ReplicationStatus = z.infer<typeof ReplicationStatus>

export const sumReplicationStatus = (states: readonly ReplicationStatus[]): ReplicationStatus => ({
  waiting: states.reduce((sum, { waiting }) => sum + waiting, 0),
  unavailable: states.reduce((sum, { unavailable }) => sum + unavailable, 0),
  problems: [...new Set(states.flatMap(({ problems }) => problems))].slice(0, COPY_PROBLEMS_MAX),
})
