/** Parses the query of `GET /api/jobs/ID/log`. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { LogView, PATTERN_CHARS_MAX, regexSyntaxErrorOf, TAIL_LINES_MAX } from './log-view.ts'
import { AttemptId } from '../core/names.ts'

const whole = z.string().regex(/^\d{1,15}$/, 'expected a whole number')

export const LogQuery = z.object({
  /** Attempt number or id; "0" means the last attempt. */
  attempt: z.union([whole, AttemptId]).default('0'),
  offset: whole.default('0'),
  follow: z.string().optional(),
  /** Comma-separated names of the output streams to include, such as stdout. */
  stream: z.string().max(100).optional(),
  since: whole.optional(),
  tail: whole.optional(),
  grep: z.string().max(PATTERN_CHARS_MAX).optional(),
  ignoreCase: z.string().optional(),
})

export interface ParsedLogQuery {
  readonly attempt: string
  readonly offsetBytes: number
  readonly follow: boolean
  readonly view: LogView
}

/** Parses the query. Throws MESH0210 with the name of an invalid parameter. */
export function parseLogQuery(query: unknown): ParsedLogQuery {
  const parsed = LogQuery.safeParse(query)
  if (!parsed.success) throw refused(parsed.error)
  const { attempt, offset, follow, stream, since, tail, grep, ignoreCase } = parsed.data
  const problem = grep === undefined ? undefined : regexSyntaxErrorOf(grep)
  if (problem !== undefined)
    throw new MeshError('MESH0210', `grep: ${JSON.stringify(grep)} is no expression: ${problem}`)
  const view = LogView.safeParse({
    ...(stream === undefined ? {} : { streams: stream.split(',') }),
    ...(since === undefined ? {} : { sinceMs: Number(since) }),
    ...(grep === undefined ? {} : { grep }),
    ...(ignoreCase === '1' ? { ignoreCase: true } : {}),
    ...(tail === undefined ? {} : { tail: Number(tail) }),
  })
  if (!view.success) throw refused(view.error)
  return { attempt, offsetBytes: Number(offset), follow: follow === '1', view: view.data }
}

function refused(error: z.ZodError): MeshError {
  const [issue] = error.issues
  const hint = `streams are stdout, stderr and mesh; tail is from 1 to ${TAIL_LINES_MAX}`
  return new MeshError('MESH0210', `${issue?.path.join('.')}: ${issue?.message}`, { hints: [hint] })
}
