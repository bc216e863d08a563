/** Converts a command's error to text, JSON and an exit code. */
import {
  ERRORS,
  hasCode,
  isDiskFull,
  isMeshError,
  messageOf,
  messageWithLocation,
  type ErrorCode,
} from './errors.ts'

export interface ErrorReport {
  readonly code: string
  readonly message: string
  readonly where?: string
  readonly hints: readonly string[]
  readonly exit: number
}

/** Maps OS error codes that the user can act on, such as `ENOENT`, to mesh error codes. */
export type SystemErrorCodeMap = Readonly<Record<string, ErrorCode>>

/** Builds the report for an error. An unrecognized error is treated as internal and includes its stack. */
export function toErrorReport(error: unknown, known: SystemErrorCodeMap): ErrorReport {
  if (isMeshError(error)) {
    const { code, message, where, hints, exit } = error
    return { code, message, ...(where === undefined ? {} : { where }), hints, exit }
  }
  const named = Object.entries(known).find(([systemCode]) => hasCode(error, systemCode))
  const code = isDiskFull(error) ? 'MESH0503' : named?.[1]
  if (code !== undefined)
    return { code, message: messageOf(error), hints: [], exit: ERRORS[code].exit }
  const message = error instanceof Error ? (error.stack ?? error.message) : String(error)
  return { code: 'MESH0001', message, hints: [], exit: ERRORS.MESH0001.exit }
}

/** Functions that style the parts of a report for a terminal. */
export interface ReportStyle {
  readonly code: (text: string) => string
  readonly help: (text: string) => string
  readonly text: (text: string) => string
}

const same = (text: string): string => text
const PLAIN: ReportStyle = { code: same, help: same, text: same }

export function errorLines(report: ErrorReport, style: ReportStyle = PLAIN): string[] {
  const [first = '', ...rest] = style.text(messageWithLocation(report)).split('\n')
  return [
    `${style.code(`error[${style.text(report.code)}]`)}: ${first}`,
    ...rest.map((line) => `  ${line}`),
    ...report.hints.map((hint) => `  ${style.help('help')}: ${style.text(hint)}`),
  ]
}

export function errorJson(report: ErrorReport): { error: Omit<ErrorReport, 'exit'> } {
  const { exit: _, ...error } = report
  return { error }
}
