/**
 * Orders one user's waiting jobs. Ageing adds one priority point per minute. It is expressed by subtracting the
 * submission minute, so a rank stays constant while the job is queued.
 */
import type { Estimate } from '../state/run-summary.ts'
import { priorityOf, type Job } from '../state/model.ts'

const MINUTE_MS = 60_000

/** Sort keys, in order: aged priority, critical path, duration, height in the graph, and submission order. */
export interface Rank {
  /** Priority minus the request's submission minute; higher goes first. */
  readonly urgency: number
  readonly criticalMs: number
  readonly durationMs: number
  readonly height: number
  readonly seq: number
  readonly index: number
}

export function rankOf(job: Job, { durationMs }: Pick<Estimate, 'durationMs'>): Rank {
  let urgency = Number.NEGATIVE_INFINITY
  let criticalMs = 0
  let height = 0
  let seq = Number.MAX_SAFE_INTEGER
  let index = Number.MAX_SAFE_INTEGER
  for (const step of job.waiters) {
    const madeAtMinute = Math.floor(step.request.wire.submittedAtWall / MINUTE_MS)
    urgency = Math.max(urgency, priorityOf(step) - madeAtMinute)
    criticalMs = Math.max(criticalMs, step.criticalMs)
    height = Math.max(height, step.height)
    if (step.request.seq < seq) {
      seq = step.request.seq
      index = step.index
    }
  }
  return { urgency, criticalMs, durationMs, height, seq, index }
}

export function compareRank(a: Rank, b: Rank): number {
  return (
    b.urgency - a.urgency ||
    b.criticalMs - a.criticalMs ||
    b.durationMs - a.durationMs ||
    b.height - a.height ||
    a.seq - b.seq ||
    a.index - b.index
  )
}
