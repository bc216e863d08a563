/** gRPC status codes, and their mapping from mesh errors. */
import { MeshError, messageOf, messageWithLocation } from '../../base/errors.ts'

export const STATUS = {
  ok: 0,
  cancelled: 1,
  unknown: 2,
  invalidArgument: 3,
  deadlineExceeded: 4,
  notFound: 5,
  permissionDenied: 7,
  resourceExhausted: 8,
  failedPrecondition: 9,
  aborted: 10,
  outOfRange: 11,
  unimplemented: 12,
  internal: 13,
  unavailable: 14,
  unauthenticated: 16,
} as const
type StatusCode = (typeof STATUS)[keyof typeof STATUS]

export class GrpcError extends Error {
  readonly status: StatusCode
  /** A message `google.rpc.Status`, for clients that read more than the text. */
  readonly details: Uint8Array | undefined

  constructor(status: StatusCode, message: string, details?: Uint8Array) {
    super(message)
    this.status = status
    this.details = details
  }
}

const STATUS_OF: Readonly<Record<string, StatusCode>> = {
  MESH0002: STATUS.invalidArgument,
  MESH0108: STATUS.unavailable,
  MESH0120: STATUS.unavailable,
  MESH0210: STATUS.invalidArgument,
  MESH0211: STATUS.invalidArgument,
  MESH0303: STATUS.resourceExhausted,
  MESH0304: STATUS.cancelled,
  MESH0501: STATUS.notFound,
  MESH0502: STATUS.invalidArgument,
  MESH0503: STATUS.resourceExhausted,
  MESH0505: STATUS.unavailable,
  MESH0601: STATUS.notFound,
  MESH0603: STATUS.permissionDenied,
  MESH0605: STATUS.unavailable,
  MESH0607: STATUS.unauthenticated,
}

/** Converts an error to a gRPC status. Hints are appended to the message, because clients show only one line. */
export function grpcErrorOf(error: unknown): GrpcError {
  if (error instanceof GrpcError) return error
  if (!(error instanceof MeshError)) return new GrpcError(STATUS.internal, messageOf(error))
  const { code, hints } = error
  const text = [`${code}: ${messageWithLocation(error)}`, ...hints].join('; ')
  return new GrpcError(STATUS_OF[code] ?? STATUS.internal, text)
}
