/** Log filters, applied by the node that has the log to save bandwidth. The start offset applies first, then the fields in order. */
import * as z from 'zod'
import { text } from '../core/names.ts'

export const TAIL_LINES_MAX = 100_000
export const PATTERN_CHARS_MAX = 1_000

export const LogView = z.object({
  /** Selects only these output streams (stdout, stderr, or mesh's own messages). */
  streams: z
    .array(z.enum(['stdout', 'stderr', 'mesh']))
    .max(3)
    .optional(),
  /** Only records from at least this long after the build started. */
  sinceMs: z.int().min(0).optional(),
  /** Only lines that match this JavaScript regular expression, ignoring terminal escapes. */
  grep: text(PATTERN_CHARS_MAX).optional(),
  ignoreCase: z.boolean().optional(),
  /** Start with this many of the last existing lines, then send all new ones. */
  tail: z.int().min(1).max(TAIL_LINES_MAX).optional(),
})
export type LogView = z.infer<typeof LogView>

/** Whether the view selects the whole log, which is then sent unchanged, without resume offsets. */
export function isUnfiltered(view: LogView): boolean {
  const { streams, sinceMs = 0, grep, tail } = view
  return streams === undefined && sinceMs === 0 && grep === undefined && tail === undefined
}

/** Returns why a regular expression is invalid, or undefined. */
export function regexSyntaxErrorOf(pattern: string): string | undefined {
  if (pattern.length > PATTERN_CHARS_MAX) return `it is longer than ${PATTERN_CHARS_MAX} characters`
  try {
    return new RegExp(pattern) instanceof RegExp ? undefined : 'it is no expression'
  } catch (error) {
    return error instanceof SyntaxError ? error.message : String(error)
  }
}
