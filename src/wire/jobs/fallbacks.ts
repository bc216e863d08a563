/** Counts of the compiles that ran on the client's machine because the mesh could not run them. */
import * as z from 'zod'

const count = z.int().min(0).optional()

/** An object and not a record, so that the reasons of a later version are dropped instead of refused. */
export const FallbackCounts = z.object({
  /** The matching workers were full, offline, drained or stalled. */
  unavailable: count,
  /** No worker has the system or the sandbox that the compile needs. */
  unmatched: count,
  unreachable: count,
  /** The client lacked a permission or exceeded a limit. */
  refused: count,
  /** The compiler behaves differently on a worker. */
  compiler: count,
  /** The job failed, but the local compile succeeded. */
  failed: count,
  other: count,
})
export type FallbackCounts = z.infer<typeof FallbackCounts>

export const FallbackReason = FallbackCounts.keyof()
export type FallbackReason = z.infer<typeof FallbackReason>

export const fallbackTotalOf = (counts: FallbackCounts = {}): number =>
  FallbackReason.options.reduce((sum, reason) => sum + (counts[reason] ?? 0), 0)
