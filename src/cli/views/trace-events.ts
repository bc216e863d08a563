/**
 * Converts a request to the trace event format of Perfetto and chrome://tracing: a group per machine, a row per
 * concurrent job, and arrows from each dependency to its job.
 */
import type { AttemptView, JobView } from '../../wire/api/api.ts'
import { lendingOf, type LenderWork } from '../../wire/jobs/lending.ts'
import { lenderRunsOf } from '../../views/lending.ts'
import {
  ATTEMPT_PHASES,
  assignSpanRows,
  spansOf,
  WAITING_SPAN_GROUP,
  type Span,
  type TimelineInput,
} from '../../views/spans.ts'

/** One event in Chrome's trace format. Times are in microseconds. */
interface TraceEvent {
  readonly ph: 'M' | 'X' | 's' | 'f'
  readonly name: string
  readonly pid: number
  readonly tid: number
  readonly ts?: number
  readonly dur?: number
  readonly cat?: string
  /** Id shared by both ends of an arrow. */
  readonly id?: number
  /** Binds the end of an arrow to the span around it. */
  readonly bp?: 'e'
  readonly args?: Readonly<Record<string, unknown>>
}

export function traceEvents(traced: TimelineInput): TraceEvent[] {
  const { spans, waits } = spansOf(traced)
  const lent = spans.flatMap(lenderSpansOf)
  const groups = [...new Set([...waits, ...spans, ...lent].map(groupOf))]
  const events: TraceEvent[] = groups.map((name, at) => ({
    ph: 'M',
    name: 'process_name',
    pid: at + 1,
    tid: 0,
    args: { name },
  }))
  // A job shared with another request may have started before this request.
  const originMs = spans.reduce((ms, span) => Math.min(ms, span.fromMs), traced.fromMs)
  const micros = (ms: number): number => Math.round((ms - originMs) * 1000)
  /** Each job's last and first event, which anchor the dependency arrows. */
  const ends = new Map<string, TraceEvent>()
  const begins = new Map<string, TraceEvent>()
  for (const [span, row] of assignSpanRows<Span & { lender?: LenderWork }>([
    ...waits,
    ...spans,
    ...lent,
  ])) {
    const { job, attempt, fromMs, toMs, lender } = span
    const place = { pid: groups.indexOf(span.group) + 1, tid: row + 1 }
    const ts = micros(fromMs)
    const event: TraceEvent = {
      ph: 'X',
      name: job.name,
      ...place,
      ts,
      dur: Math.max(1, micros(toMs) - ts),
      cat: attempt === undefined ? WAITING_SPAN_GROUP : attempt.state,
      args: detailsOf(job, attempt),
    }
    if (lender !== undefined) {
      const args = { job: job.id, compiles: lender.movedCount, cpuMs: lender.cpuMs }
      events.push({ ...event, name: `compiles for ${job.name}`, cat: 'lent', args })
      continue
    }
    events.push(event, ...phasesOf(attempt, event))
    if (attempt === undefined) continue
    if (!begins.has(job.name)) begins.set(job.name, event)
    if (attempt.state === 'done') ends.set(job.name, event)
  }
  let id = 0
  for (const [name, to] of begins)
    for (const need of traced.needs.get(name) ?? []) {
      const from = ends.get(need)
      if (from?.ts === undefined || from.dur === undefined || to.ts === undefined) continue
      const arrow = { name: 'needs', cat: 'needs', id: ++id }
      events.push(
        { ph: 's', ...arrow, pid: from.pid, tid: from.tid, ts: from.ts + from.dur - 1 },
        { ph: 'f', bp: 'e', ...arrow, pid: to.pid, tid: to.tid, ts: to.ts },
      )
    }
  return events
}

/** Returns a span on each worker that has run compiles for the attempt. */
function lenderSpansOf(span: Span): (Span & { readonly lender: LenderWork })[] {
  const { attempt, fromMs, toMs } = span
  if (attempt === undefined) return []
  const run = { fromMs, toMs: attempt.endedAt === null ? null : toMs, phases: attempt.phases }
  return lenderRunsOf(run, lendingOf(attempt)).map((lent) => ({
    ...span,
    ...lent,
    group: lent.lender.name,
    toMs: lent.toMs ?? toMs,
  }))
}

const groupOf = ({ group }: Span): string => group

/** Returns consecutive spans for an attempt's phases, nested in the attempt's span. */
function phasesOf(attempt: AttemptView | undefined, around: TraceEvent): TraceEvent[] {
  if (attempt === undefined || attempt.endedAt === null) return []
  let ts = around.ts ?? 0
  const endTs = ts + (around.dur ?? 0)
  return ATTEMPT_PHASES.flatMap((phase) => {
    const dur = Math.min((attempt.phases[phase] ?? 0) * 1000, endTs - ts)
    if (dur <= 0) return []
    const event: TraceEvent = { ph: 'X', name: phase, pid: around.pid, tid: around.tid, ts, dur }
    ts += dur
    return event
  })
}

function detailsOf(job: JobView, attempt: AttemptView | undefined): Record<string, unknown> {
  if (attempt === undefined) return { job: job.id, why: job.why?.text }
  const lending = lendingOf(attempt)
  const { id, state, environment, cpus, usage, error, exitCode } = attempt
  return {
    job: job.id,
    attempt: id,
    state,
    environment,
    cpus,
    cpuMs: usage?.cpuMs,
    movedCpuMs: lending?.movedCpuMs,
    stayed: lending?.stayed,
    memoryBytes: usage?.maxRssBytes,
    ...(error === null ? {} : { error, exitCode }),
  }
}
