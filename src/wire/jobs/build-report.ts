/**
 * A client's report on its build: local cache hits, reasons for misses, and local compiles. The whole report is sent
 * each time, so losses and repeats are harmless.
 */
import * as z from 'zod'
import { FallbackCounts } from './fallbacks.ts'
import { PeerId, text } from '../core/names.ts'

const count = z.int().min(0)
export const REPORT_TEXT_MAX = 256
/** Maximum number of distinct reasons per list; the rarest are merged into the last entry. */
export const REPORT_REASONS_MAX = 200
/** Maximum total number of file names in a list of reasons. */
export const REPORT_FILES_MAX = 2_000
export const REPORT_SLOWEST_MAX = 20
/** The characters that a report has of the end of a failed test's output. */
export const REPORT_OUTPUT_MAX = 2_000

const Text = text(REPORT_TEXT_MAX)
const ReasonCounts = z
  .array(z.object({ reason: Text, count, files: z.array(Text).max(REPORT_FILES_MAX) }))
  .max(REPORT_REASONS_MAX)
  .refine(
    (reasons) => reasons.reduce((sum, { files }) => sum + files.length, 0) <= REPORT_FILES_MAX,
    `more than ${REPORT_FILES_MAX} files`,
  )
export type ReasonCounts = z.infer<typeof ReasonCounts>

/** The elapsed time by what limited the build. `steps` is the time in which mesh had no compile. */
export const BuildWaits = z.object({
  machine: count,
  steps: count,
  link: count,
  workers: count,
  order: count,
  jobs: count,
})
export type BuildWaits = z.infer<typeof BuildWaits>

const BuildTiming = z.object({
  elapsedMs: count,
  /** The sums of the compilers' run times. A cache hit counts with the last compile of its object. */
  compileMs: z.object({ remote: count, cached: count, local: count }),
  /** The number of compiles whose run time is unknown. The sums and `estimatedAloneMs` omit them. */
  untimed: count,
  /** The elapsed time without mesh, with a job for each local CPU. Only old reports have a range. */
  estimatedAloneMs: z.object({ min: count, max: count }),
  estimatedWaitMs: BuildWaits.optional(),
  /** Set if other programs held this machine's CPUs, which makes the estimates worthless. */
  wasBusy: z.literal(true).optional(),
  localCpus: count,
  meshCpus: count.optional(),
  jobs: count.optional(),
})
export type BuildTiming = z.infer<typeof BuildTiming>

const Counts = z.object({
  localHit: count,
  remoteHit: count,
  remote: count,
  local: count,
  failed: count,
})

export const BuildReport = z.object({
  /** The unit of the counts: `compile` by default, `action` for Remote Execution API clients. */
  unit: z.enum(['compile', 'action']).optional(),
  /** Compiles by where their result came from. Failed ones count only as failed. */
  counts: Counts,
  /** The parts of `counts` that are runs of clang-tidy, and tests. */
  checks: Counts.optional(),
  tests: Counts.extend({
    /** The part of `failed` that ran on workers. */
    failedOnMesh: count.optional(),
  }).optional(),
  /** Reasons for cache misses, most frequent first. */
  misses: ReasonCounts,
  /** Why compiles ran on the client's machine, the most frequent reason first. */
  local: ReasonCounts,
  /** The local compiles that the mesh should have run. All requests of one `build` report the same counts. */
  fallbacks: z.object({ build: Text, counts: FallbackCounts }).optional(),
  /** The reasons why checkouts at other paths cannot share results. */
  tied: ReasonCounts.optional(),
  /** The slowest compiles; `node` is null for the client's machine. */
  slowest: z
    .array(z.object({ file: Text, ms: count, node: Text.nullable() }))
    .max(REPORT_SLOWEST_MAX),
  failed: z.array(Text).max(REPORT_SLOWEST_MAX),
  /** The tests among `failed` that ran on workers. Only a harness judges a test, so its job has succeeded. */
  failedOnWorkers: z
    .array(
      z.object({
        test: Text,
        node: Text,
        job: Text.optional(),
        outputTail: text(REPORT_OUTPUT_MAX).optional(),
      }),
    )
    .max(REPORT_SLOWEST_MAX)
    .optional(),
  /** Clients of the Remote Execution API omit it. */
  timing: BuildTiming.optional(),
})
export type BuildReport = z.infer<typeof BuildReport>

/** The body of `POST /api/requests/ID/report`. Any report keeps an open request open; the last one closes it. */
export const BuildReportRequest = z.object({
  report: BuildReport.optional(),
  isLast: z.boolean(),
  /** Identifies the sender if a build uses several endpoints. Their reports are summed; the last closes the request. */
  share: z.object({ node: PeerId, id: text(64) }).optional(),
  /** The client has abandoned its jobs, so the request closes as cancelled. */
  isInterrupted: z.boolean().optional(),
})
export type BuildReportRequest = z.infer<typeof BuildReportRequest>

/** An open request closes when it has no unfinished job and its client has sent nothing for this long. */
export const OPEN_REQUEST_IDLE_MS = 60_000
/** An open request closes after this long without a part or report, even with unfinished jobs. */
export const OPEN_REQUEST_ABANDONED_MS = 5 * 60_000
