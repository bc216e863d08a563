/** W3C Trace Context ids for requests and attempts. */
import * as z from 'zod'
import { sha256 } from './digest.ts'

/** A `traceparent` value, allowing the extra fields of later versions. */
export const Traceparent = z
  .string()
  .max(128)
  .regex(/^(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(?:-.*)?$/)

interface Traced {
  readonly id: string
  readonly traceparent?: string | undefined
}

/** Returns a request's trace id, derived from the request id if it has no `traceparent`. */
export const traceIdOf = ({ id, traceparent }: Traced): string =>
  traceparent?.split('-')[1] ?? sha256(`trace ${id}`).slice(0, 32)

export const parentSpanOf = ({ traceparent }: Traced): string | undefined =>
  traceparent?.split('-')[2]

export const spanIdOf = (id: string): string => sha256(`span ${id}`).slice(0, 16)

/** Returns the `traceparent` passed to a build, so that its spans nest under the attempt. */
export function traceparentOf(request: Traced, attempt: string): string {
  const flags = request.traceparent?.split('-')[3] ?? '01'
  return `00-${traceIdOf(request)}-${spanIdOf(attempt)}-${flags}`
}
