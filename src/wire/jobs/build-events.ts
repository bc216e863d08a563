/** The stored form of Bazel's build events (ADR 39), and the API's views of it. */
import * as z from 'zod'
import { BlobRefJson } from '../core/digest.ts'

export const EVENT_TEXT_CHARS_MAX = 1_024
/** Maximum number of files or nested sets in a row, and of the outputs or attempts shown for a target. */
export const EVENT_LIST_MAX = 1_000
const TARGETS_LISTED_MAX = 10_000

const Text = z.string().max(EVENT_TEXT_CHARS_MAX)
const Count = z.int().min(0)
const listOf = <T extends z.ZodType>(item: T): z.ZodArray<T> => z.array(item).max(EVENT_LIST_MAX)

/** The states of targets and tests, in the order in which they are listed. */
export const TargetStatus = z.enum([
  'failed',
  'timeout',
  'flaky',
  'cancelled',
  'skipped',
  'passed',
  'cached',
  'built',
])
export type TargetStatus = z.infer<typeof TargetStatus>

/** A log or output. `blob` is absent if the file exists only on the client. */
const EventFile = z.object({
  name: Text,
  blob: BlobRefJson.optional(),
  /** A cache that lacked the blob when the event arrived. The file is served only if its upload has followed. */
  awaitedIn: Text.optional(),
})
export type EventFile = z.infer<typeof EventFile>

export const TargetRow = z.object({
  label: Text,
  aspect: Text.optional(),
  /** The mnemonic of the configuration, and the start of its id, which `bazel config` accepts. */
  configuration: Text.optional(),
  status: TargetStatus,
  message: Text.optional(),
  ms: Count.optional(),
  /** The ids of the file sets that hold the outputs. */
  sets: listOf(Text).optional(),
})
export type TargetRow = z.infer<typeof TargetRow>

/** One attempt of a test, a failed action, or the logs of Bazel itself. */
export const AttemptRow = TargetRow.omit({ sets: true }).extend({
  name: Text,
  /** The numbers of a test's attempt, counted from 1. */
  numbers: z.object({ run: Count, shard: Count, attempt: Count }).optional(),
  files: listOf(EventFile),
})
export type AttemptRow = z.infer<typeof AttemptRow>

export const FileSetRow = z.object({ id: Text, files: listOf(EventFile), sets: listOf(Text) })
export type FileSetRow = z.infer<typeof FileSetRow>

export type EventRow =
  | { readonly table: 'targets' | 'tests'; readonly row: TargetRow }
  | { readonly table: 'attempts'; readonly row: AttemptRow }
  | { readonly table: 'sets'; readonly row: FileSetRow }
export type EventTable = EventRow['table'] | 'console'

export const EVENT_SUMMARY_FILE = 'summary.json'
const StatusCounts = z.partialRecord(TargetStatus, Count)
export const EventSummary = z.object({
  v: z.literal(1),
  /** A random id, which distinguishes a stream from its retry. */
  stream: Text,
  targets: StatusCounts,
  tests: StatusCounts,
  /** Explains which data was not stored. */
  notes: listOf(Text),
})
export type EventSummary = z.infer<typeof EventSummary>

export const TargetListQuery = z.object({
  filter: Text.default('').describe('Text that the label has to contain.'),
  limit: z.coerce.number().int().min(0).max(TARGETS_LISTED_MAX).default(100),
})
export type TargetListQuery = z.infer<typeof TargetListQuery>
export const TargetQuery = z.object({ label: Text })
export const TargetFileQuery = TargetQuery.extend({ digest: BlobRefJson.shape.digest })
export const ConsoleQuery = z.object({
  tail: z.literal('1').optional().describe('Return only the end, with its colours.'),
})

const TargetList = z.object({
  counts: StatusCounts,
  matchCount: Count,
  rows: z.array(TargetRow).max(TARGETS_LISTED_MAX),
})
export type TargetList = z.infer<typeof TargetList>
export const BuildTargets = z.object({
  notes: listOf(Text),
  targets: TargetList,
  tests: TargetList,
})
export type BuildTargets = z.infer<typeof BuildTargets>

export const TargetDetail = z.object({ attempts: listOf(AttemptRow), outputs: listOf(EventFile) })
export type TargetDetail = z.infer<typeof TargetDetail>
