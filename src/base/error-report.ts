/** How an error ends a command: as text for people, as JSON for scripts, and as an exit code. */
import {
  ERRORS,
  hasCode,
  isDiskFull,
  isMeshError,
  messageOf,
  placed,
  type ErrorCode,
} from './errors.ts'

export interface ErrorReport {
  readonly code: string
  readonly message: string
  readonly where?: string
  readonly hints: readonly string[]
  readonly exit: number
}

/** By code of the operating system, such as `ENOENT`: errors that the user can do something about. */
export type SystemErrors = Readonly<Record<string, ErrorCode>>

/** An error that is neither in the table of codes nor in `known` is an internal one, and is reported with its stack. */
export function reportOf(error: unknown, known: SystemErrors): ErrorReport {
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

/** How a terminal shows the parts of a report. */
export interface ReportStyle {
  readonly code: (text: string) => string
  readonly help: (text: string) => string
  readonly text: (text: string) => string
}

const same = (text: string): string => text
const PLAIN: ReportStyle = { code: same, help: same, text: same }

export function errorLines(report: ErrorReport, style: ReportStyle = PLAIN): string[] {
  const [first = '', ...rest] = style.text(placed(report)).split('\n')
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
