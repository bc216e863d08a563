/** How `mesh` reports errors: its own, and those of a newer daemon. */
import {
  errorLines as baseErrorLines,
  toErrorReport,
  type ErrorReport,
  type SystemErrorCodeMap,
} from '../../base/error-report.ts'
import { paint, stripControlSequences, type Style } from '../text/style.ts'

/** An error from a newer daemon with a code unknown to this version. It is displayed unchanged. */
export class UnknownDaemonError extends Error {
  override readonly name = 'UnknownDaemonError'
  readonly code: string
  readonly where: string | undefined
  readonly hints: readonly string[]
  readonly exit: number

  constructor(
    code: string,
    message: string,
    options: {
      readonly where: string | undefined
      readonly hints: readonly string[]
      readonly exit: number
    },
  ) {
    super(message)
    this.code = code
    this.where = options.where
    this.hints = options.hints
    this.exit = options.exit
  }
}

/** File system errors count as usage errors, because the paths come from the command line. */
const FILE_ERRORS: SystemErrorCodeMap = {
  ENOENT: 'MESH0002',
  EACCES: 'MESH0002',
  EPERM: 'MESH0002',
  ENOTDIR: 'MESH0002',
  EISDIR: 'MESH0002',
  EROFS: 'MESH0002',
  EMFILE: 'MESH0002',
  ENAMETOOLONG: 'MESH0002',
  ELOOP: 'MESH0002',
}

export function toClientErrorReport(error: unknown): ErrorReport {
  if (!(error instanceof UnknownDaemonError)) return toErrorReport(error, FILE_ERRORS)
  const { code, message, where, hints, exit } = error
  return { code, message, ...(where === undefined ? {} : { where }), hints, exit }
}

export function errorLines(report: ErrorReport, style: Style): string[] {
  return baseErrorLines(report, {
    code: (text) => paint(style, 'bad', text),
    help: (text) => paint(style, 'strong', text),
    text: stripControlSequences,
  })
}
