/** Converts errors to API responses: RFC 9457 problem documents with a MESH code. */
import { ERRORS, EXIT, MeshError, messageOf, type ErrorCode } from '../../base/errors.ts'
import type { Problem } from '../../wire/api/api.ts'
import type { ApiResponse } from '../../wire/work/work-messages.ts'

export function problemDocumentOf(error: unknown): Problem {
  if (!(error instanceof MeshError)) {
    return {
      status: 500,
      code: 'MESH0001',
      title: ERRORS.MESH0001.title,
      detail: messageOf(error),
      hints: [],
    }
  }
  return {
    status: statusOf(error),
    code: error.code,
    title: ERRORS[error.code].title,
    detail: error.message,
    ...(error.where === undefined ? {} : { where: error.where }),
    hints: [...error.hints],
  }
}

export function problemResponse(error: unknown): ApiResponse {
  const problem = problemDocumentOf(error)
  return { status: problem.status, body: JSON.stringify(problem) }
}

/** HTTP statuses for error codes whose status does not follow from their exit code. */
const STATUS: Partial<Record<ErrorCode, number>> = {
  MESH0108: 503,
  MESH0116: 503,
  MESH0117: 503,
  MESH0120: 503,
  MESH0303: 429,
  MESH0501: 404,
  MESH0503: 507,
  MESH0508: 502,
  MESH0509: 502,
  MESH0601: 404,
  MESH0604: 409,
  MESH0605: 429,
  MESH0607: 401,
  MESH0608: 404,
}

function statusOf(error: MeshError): number {
  const known = STATUS[error.code]
  if (known !== undefined) return known
  const { exit } = ERRORS[error.code]
  return exit === EXIT.usage ? 400 : exit === EXIT.denied ? 403 : 500
}
