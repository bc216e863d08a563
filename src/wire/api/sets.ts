/** The API of sets: named collections of packages, of which the root records each run (docs/sets.md). */
import * as z from 'zod'
import { RequestId } from '../core/names.ts'
import { PackageName } from '../jobs/package-identity.ts'
import { RequestState } from './api.ts'

export const SetName = z
  .string()
  .regex(/^[A-Za-z0-9][\w.+-]{0,63}$/, 'the name of a set has 1-64 of A-Z a-z 0-9 _ . + -')
/** Maximum length of each list of `Changes`. The counts are complete. */
export const CHANGES_LISTED_MAX = 5_000

const count = z.int().min(0)
const RunNumber = z.int().min(1)

/** `blocked`: a dependency has failed. `unknown`: it was cancelled, or a machine or a download has failed. */
export const PackageOutcome = z.enum(['succeeded', 'failed', 'blocked', 'unknown'])
export type PackageOutcome = z.infer<typeof PackageOutcome>

export const PackageRow = z.object({
  name: PackageName,
  version: z.string().nullable(),
  outcome: PackageOutcome,
  /** The run that has added the row. It stands for later runs in which nothing has changed. Null outside a set. */
  run: RunNumber.nullable(),
  /** Whether it was a cache hit. The following fields then describe the build behind that, as far as it is known. */
  cached: z.boolean(),
  /** Set for a success that lacks inputs which failed. It has no version, since the declared one is that of a complete build. */
  isIncomplete: z.boolean().optional(),
  at: z.string().nullable(),
  durationMs: count.nullable(),
  worker: z.string().nullable(),
  job: z.string().nullable(),
  /** The id with which `GET /api/jobs/{id}/log` reads its log. */
  log: z.string().nullable(),
  /** Only a row of a request has `logTail`. */
  failure: z
    .object({ code: z.string(), message: z.string(), logTail: z.string().optional() })
    .optional(),
  /** The number of dependents that its failure keeps from being built. */
  blocks: count,
  /** Of the failures that block it, the one that blocks the most. */
  blockedBy: PackageName.optional(),
})
export type PackageRow = z.infer<typeof PackageRow>

const Change = PackageRow.pick({ name: true, version: true, blocks: true }).extend({
  /** The first run in which it has failed, unless it is newly failing. */
  since: RunNumber.optional(),
})
export type Change = z.infer<typeof Change>

/** Each list has those first that block the most. */
export const Changes = z.object({
  newlyFailing: z.array(Change),
  fixed: z.array(Change),
  stillFailing: z.array(Change),
})
export type Changes = z.infer<typeof Changes>

export const PackageCounts = z.object({
  total: count,
  succeeded: count,
  failed: count,
  blocked: count,
  unknown: count,
  /** The blocked packages that had succeeded, or are new. */
  newlyBlocked: count,
  newlyFailing: count,
  fixed: count,
  stillFailing: count,
})
export type PackageCounts = z.infer<typeof PackageCounts>

export const OutcomeCounts = PackageCounts.pick({
  total: true,
  succeeded: true,
  failed: true,
  blocked: true,
  unknown: true,
})
export type OutcomeCounts = z.infer<typeof OutcomeCounts>

export const RunSummary = z.object({
  run: RunNumber,
  request: RequestId,
  user: z.string(),
  state: RequestState,
  endedAt: z.string(),
  wallMs: count,
  counts: PackageCounts,
})
export type RunSummary = z.infer<typeof RunSummary>

export const RunView = RunSummary.extend({
  set: SetName,
  /** Whether it was cancelled, or had less than half as many packages as a recent run. */
  isPartial: z.boolean(),
  changes: Changes,
})
export type RunView = z.infer<typeof RunView>

/** What a request has changed in its set, or how it differs from a baseline. */
export const Comparison = RunView.pick({ set: true, counts: true, changes: true }).extend({
  isBaseline: z.boolean(),
  /** The request's own run, or the last run of the baseline. */
  run: RunNumber,
})
export type Comparison = z.infer<typeof Comparison>

export const SetView = z.object({
  name: SetName,
  owner: z.string(),
  sizeBytes: count,
  /** The last whole run, updated by the partial ones after it. Absent before the first run. */
  current: OutcomeCounts.optional(),
  /** The oldest first. The list of all sets has only the last 30 of each. */
  runs: z.array(RunSummary),
})
export type SetView = z.infer<typeof SetView>

export const PackageHistory = z.object({
  set: SetName,
  name: PackageName,
  /** The newest first. */
  builds: z.array(PackageRow),
  lastSuccess: PackageRow.nullable(),
  /** The first failure since that success; null unless the package is failing. */
  firstFailure: PackageRow.nullable(),
})
export type PackageHistory = z.infer<typeof PackageHistory>

export const PackagePage = z.object({
  packages: z.array(PackageRow),
  /** The value of `from` for the next page; absent on the last. */
  next: count.optional(),
})
export type PackagePage = z.infer<typeof PackagePage>

export const RunQuery = z.object({
  run: z.coerce.number().int().min(1).optional().describe('The default is the last run.'),
})
export const PageQuery = z.object({
  from: z.coerce.number().int().min(0).default(0).describe('The `next` of the previous page.'),
})
export const RunPackagesQuery = z.object({
  run: RunQuery.shape.run.describe(
    'The default is the last whole run, updated by the partial ones after it.',
  ),
  ...PageQuery.shape,
  outcome: PackageOutcome.optional(),
})
export type RunPackagesQuery = z.infer<typeof RunPackagesQuery>
export const PackageQuery = z.object({ name: PackageName })
export const ComparisonQuery = z.object({
  baseline: SetName.optional().describe('The default is the set that the request was linked to.'),
})

export const LEFT_OUT_CHARS_MAX = 2_000

/** The targets that the client could not submit, with some of the reasons. */
export const LeftOut = z.object({ count: z.int().min(1), text: z.string().max(LEFT_OUT_CHARS_MAX) })
export type LeftOut = z.infer<typeof LeftOut>

/** Announces a request before it is submitted. Until then, a repetition may add `leftOut`. */
export const LinkRequest = z.object({
  request: RequestId,
  isBaseline: z.boolean().default(false),
  leftOut: LeftOut.optional(),
})
export type LinkRequest = z.infer<typeof LinkRequest>

/** Stands for a job in the routes of logs, since the root forgets jobs long before it forgets a row. */
export const setLogId = (set: string, run: number, name: string): string =>
  `set:${set}:${run}:${name}`

export function parseSetLogId(id: string): { set: string; run: number; name: string } | undefined {
  const [, set, run, name] = /^set:([^:]+):(\d+):(.+)$/s.exec(id) ?? []
  return set === undefined || name === undefined ? undefined : { set, run: Number(run), name }
}
