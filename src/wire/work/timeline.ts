/**
 * Data for activity charts. `GET /api/timeline?after=CURSOR` returns the attempts that changed since the cursor, or all
 * retained ones. `GET /api/history?minutes=N` returns utilization in at most 360 steps.
 */
import * as z from 'zod'
import { AttemptState } from '../api/api.ts'
import { LenderWork } from '../jobs/lending.ts'
import { PhaseDurations } from './journal-records.ts'

const count = z.int().min(0)

/** One attempt on the timeline. Times are Unix milliseconds by the coordinator's clock. */
export const TimelineBar = z.object({
  id: z.string(),
  job: z.string(),
  request: z.string(),
  name: z.string(),
  node: z.string(),
  state: AttemptState,
  fromMs: count,
  /** End time; null while the attempt is running. */
  toMs: count.nullable(),
  phases: PhaseDurations,
  /** Set if the node did not run the attempt, but compiles for it. */
  lent: LenderWork.optional(),
})
export type TimelineBar = z.infer<typeof TimelineBar>

export const Timeline = z.object({
  v: z.literal(1),
  /** Cursor to pass as `after` in the next request. */
  next: z.string(),
  bars: z.array(TimelineBar),
})
export type Timeline = z.infer<typeof Timeline>

/** The longest time that `GET /api/history` looks back. */
export const HISTORY_MINUTES_MAX = 24 * 60

const mean = z.number().min(0)

/** Utilization in the interval that ends at `at`. `built`, `cached` and `failed` count the jobs that ended in it. */
export const UtilizationSample = z.object({
  /** End of the interval, in Unix milliseconds. */
  at: count,
  cpus: mean,
  busy: mean,
  running: mean,
  waiting: mean,
  built: count,
  cached: count,
  failed: count,
})
export type UtilizationSample = z.infer<typeof UtilizationSample>

export const UtilizationHistory = z.object({
  v: z.literal(1),
  stepMs: count,
  samples: z.array(UtilizationSample),
})
export type UtilizationHistory = z.infer<typeof UtilizationHistory>
