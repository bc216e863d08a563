/** Traces as in W3C Trace Context: by which trace a request is known elsewhere, and which span a build is in it. */
import * as z from 'zod'
import { sha256 } from './digest.ts'

/** Version 0, and what later versions may add. */
export const Traceparent = z
  .string()
  .max(128)
  .regex(/^(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(?:-.*)?$/)

interface Traced {
  readonly id: string
  readonly traceparent?: string | undefined
}

/** Of a request that came without a trace, its own. */
export const traceIdOf = ({ id, traceparent }: Traced): string =>
  traceparent?.split('-')[1] ?? sha256(`trace ${id}`).slice(0, 32)

/** The span that the request is part of. */
export const parentSpanOf = ({ traceparent }: Traced): string | undefined =>
  traceparent?.split('-')[2]

/** Of a request, or of an attempt: whoever knows its id knows its span. */
export const spanIdOf = (id: string): string => sha256(`span ${id}`).slice(0, 16)

/** What a build is given, so that what it traces itself is below it. */
export function traceparentOf(request: Traced, attempt: string): string {
  const flags = request.traceparent?.split('-')[3] ?? '01'
  return `00-${traceIdOf(request)}-${spanIdOf(attempt)}-${flags}`
}
