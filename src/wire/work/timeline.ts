/**
 * What a mesh did and how busy it was, for whoever draws it. Part of the API:
 *
 * | method and path | answer |
 * |---|---|
 * | GET /api/timeline?after=CURSOR | Timeline: attempts that changed after an earlier answer, or all that are remembered |
 * | GET /api/history?minutes=N | History: how busy the mesh was, in at most 360 steps |
 */
import * as z from 'zod'
import { AttemptState } from '../api/api.ts'
import { Phases } from './journal-records.ts'

const count = z.int().min(0)

/** One attempt. Times are those of the owner's clock, in milliseconds since 1970. */
export const Bar = z.object({
  /** Of the attempt. */
  id: z.string(),
  job: z.string(),
  request: z.string(),
  /** Of the derivation. */
  name: z.string(),
  node: z.string(),
  state: AttemptState,
  fromMs: count,
  /** Null while it runs. */
  toMs: count.nullable(),
  phases: Phases,
})
export type Bar = z.infer<typeof Bar>

export const Timeline = z.object({
  v: z.literal(1),
  /** For the next question: what changed after this answer. */
  next: z.string(),
  bars: z.array(Bar),
})
export type Timeline = z.infer<typeof Timeline>

/** The longest time that `GET /api/history` looks back. */
export const HISTORY_MINUTES_MAX = 24 * 60

const mean = z.number().min(0)

/** Means over the step that ends at that time; of `built`, `cached` and `failed` how many jobs ended so within it. */
export const Sample = z.object({
  /** Milliseconds since 1970. */
  at: count,
  cpus: mean,
  busy: mean,
  running: mean,
  waiting: mean,
  built: count,
  cached: count,
  failed: count,
})
export type Sample = z.infer<typeof Sample>

export const History = z.object({ v: z.literal(1), stepMs: count, samples: z.array(Sample) })
export type History = z.infer<typeof History>
