/** Converts a finished request to OpenTelemetry spans in OTLP JSON, using the CI/CD semantic conventions. */
import type { JobView, RequestView } from '../wire/api/api.ts'
import { parentSpanOf, spanIdOf, traceIdOf } from '../wire/core/traceparent.ts'
import { ATTEMPT_PHASES, spansOf, type DependencyMap, type Span } from './spans.ts'

export interface FinishedRequest {
  readonly request: RequestView
  readonly traceparent: string | undefined
  readonly jobs: readonly JobView[]
  readonly needs: DependencyMap
}

interface Attribute {
  readonly key: string
  readonly value: { readonly stringValue: string } | { readonly intValue: string }
}

export interface OtlpSpan {
  readonly traceId: string
  readonly spanId: string
  readonly parentSpanId?: string
  readonly name: string
  readonly kind: number
  readonly startTimeUnixNano: string
  readonly endTimeUnixNano: string
  readonly attributes: readonly Attribute[]
  readonly status: { readonly code: number; readonly message?: string }
}

const INTERNAL = 1
const [OK, ERROR] = [1, 2]
const RESULTS: Readonly<Record<string, string>> = {
  done: 'success',
  failed: 'failure',
  cancelled: 'cancellation',
  superseded: 'skip',
  lost: 'error',
}

/** Returns the request's span, then spans for each job's waits and attempts, with child spans for the phases. */
export function otlpSpans({ request, traceparent, jobs, needs }: FinishedRequest): OtlpSpan[] {
  const { id, submittedAt, endedAt, state } = request
  const traceId = traceIdOf({ id, traceparent })
  const parentSpanId = parentSpanOf({ id, traceparent })
  const fromMs = Date.parse(submittedAt)
  const nowMs = endedAt === null ? fromMs : Date.parse(endedAt)
  const root = spanIdOf(id)
  const { spans, waits } = spansOf({ fromMs, nowMs, jobs, needs })
  const [failure] = request.failures
  return [
    {
      traceId,
      spanId: root,
      ...(parentSpanId === undefined ? {} : { parentSpanId }),
      name: request.name,
      kind: INTERNAL,
      ...times(fromMs, nowMs),
      attributes: attributes({
        'cicd.pipeline.name': request.name,
        'cicd.pipeline.run.id': id,
        'cicd.pipeline.result': RESULTS[state] ?? state,
        'mesh.user': request.user,
        'mesh.jobs.built': request.counts.built,
        'mesh.jobs.cached': request.counts.cached,
      }),
      status: statusOf(state, failure && `${failure.name}: ${failure.message}`),
    },
    ...waits.map((wait): OtlpSpan => ({
      traceId,
      spanId: spanIdOf(`${id} queue ${wait.job.id}`),
      parentSpanId: root,
      name: `queue ${wait.job.name}`,
      kind: INTERNAL,
      ...times(wait.fromMs, wait.toMs),
      attributes: attributes({ 'cicd.pipeline.task.name': wait.job.name }),
      status: { code: OK },
    })),
    ...spans.flatMap((span) => ofRun(span, traceId, root)),
  ]
}

function ofRun({ job, attempt, fromMs, toMs }: Span, traceId: string, root: string): OtlpSpan[] {
  if (attempt === undefined) return []
  const spanId = spanIdOf(attempt.id)
  let at = fromMs
  const phases = ATTEMPT_PHASES.flatMap((phase): OtlpSpan[] => {
    const from = at
    at = Math.min(toMs, at + (attempt.phases[phase] ?? 0))
    if (at === from) return []
    return [
      {
        traceId,
        spanId: spanIdOf(`${attempt.id} ${phase}`),
        parentSpanId: spanId,
        name: phase,
        kind: INTERNAL,
        ...times(from, at),
        attributes: [],
        status: { code: OK },
      },
    ]
  })
  return [
    {
      traceId,
      spanId,
      parentSpanId: root,
      name: job.name,
      kind: INTERNAL,
      ...times(fromMs, toMs),
      attributes: attributes({
        'cicd.pipeline.task.name': job.name,
        'cicd.pipeline.task.run.id': attempt.id,
        'cicd.pipeline.task.run.result': RESULTS[attempt.state] ?? attempt.state,
        'cicd.worker.name': attempt.node,
        'cicd.worker.id': attempt.peerId ?? attempt.node,
        'mesh.job': job.id,
      }),
      status: statusOf(attempt.state, attempt.error ?? undefined),
    },
    ...phases,
  ]
}

/** Converts times to nanoseconds, as strings because they exceed the safe integer range. */
const times = (
  fromMs: number,
  toMs: number,
): Pick<OtlpSpan, 'startTimeUnixNano' | 'endTimeUnixNano'> => ({
  startTimeUnixNano: `${Math.round(fromMs)}000000`,
  endTimeUnixNano: `${Math.round(toMs)}000000`,
})

const attributes = (values: Readonly<Record<string, string | number>>): Attribute[] =>
  Object.entries(values).map(([key, value]) => ({
    key,
    value: typeof value === 'number' ? { intValue: String(value) } : { stringValue: value },
  }))

function statusOf(state: string, message: string | undefined): OtlpSpan['status'] {
  if (state !== 'failed' && state !== 'lost') return { code: OK }
  return { code: ERROR, ...(message === undefined ? {} : { message }) }
}
