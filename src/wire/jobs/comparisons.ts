/** Results of reproducibility checks: the responses of GET /api/jobs/ID/diff and GET /api/audits. */
import * as z from 'zod'
import { EntryJson } from '../core/tree.ts'

const count = z.int().min(0)
const iso = z.string()

/** How a difference was detected. Values from newer versions become `other`. */
const Found = z.enum(['verify', 'late', 'rebuilt', 'audit', 'other']).catch('other')

export const JobDiff = z.object({
  v: z.literal(1),
  job: z.string(),
  name: z.string(),
  request: z.string(),
  /** How the difference was detected; null if there is none. */
  found: Found.nullable(),
  agree: z.boolean(),
  /** The compared builds of one action; the first is the baseline. */
  votes: z.array(
    z.object({
      node: z.string(),
      peerId: z.string(),
      attempt: z.string(),
      /** The attempt's number within the job; null if it is not one of the job's attempts. */
      n: count.nullable(),
      /** The build's outputs; null if it failed. */
      outputs: z.record(z.string(), EntryJson).nullable(),
      error: z.string().nullable(),
    }),
  ),
})
export type JobDiff = z.infer<typeof JobDiff>

/** Maximum number of divergences per response, newest first. */
export const DIVERGED_LISTED_MAX = 1_000

export const Audits = z.object({
  v: z.literal(1),
  /** Fraction of finished jobs that are rebuilt for auditing; 0 if audits are off. */
  share: z.number().min(0).max(1),
  /** Number of jobs waiting for an idle node to audit them. */
  candidates: count,
  running: z.array(
    z.object({
      job: z.string(),
      name: z.string(),
      node: z.string(),
      builtBy: z.string(),
      forMs: count,
    }),
  ),
  /** Counts of the retained audits by outcome. */
  audited: z.object({ equal: count, different: count, failed: count }),
  /** Jobs with differing results, whether found by an audit or otherwise. */
  diverged: z.array(
    z.object({
      job: z.string(),
      name: z.string(),
      request: z.string(),
      found: Found,
      at: iso,
      nodes: z.array(z.string()),
      /** Names of the differing outputs; empty if the build failed on one node. */
      outputs: z.array(z.string()),
    }),
  ),
})
export type Audits = z.infer<typeof Audits>
