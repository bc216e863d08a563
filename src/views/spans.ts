/** Computes a request's timeline: when each job waited, and when and where it ran. */
import type { AttemptView, JobView } from '../wire/api/api.ts'

export interface TimelineInput {
  /** The request's submission time. `nowMs` is the end time for spans that are still running. */
  readonly fromMs: number
  readonly nowMs: number
  readonly jobs: readonly JobView[]
  /** Maps each derivation's name to the names of its dependencies. */
  readonly needs: DependencyMap
}

export type DependencyMap = ReadonlyMap<string, readonly string[]>

/** One attempt, or the time that a job waited for its first one. */
export interface Span {
  /** The timeline row group: the name of the node that ran the attempt, or WAITING. */
  readonly group: string
  readonly job: JobView
  readonly attempt: AttemptView | undefined
  readonly fromMs: number
  readonly toMs: number
}

export const WAITING_SPAN_GROUP = 'waiting'
export const ATTEMPT_PHASES = ['fetch', 'build', 'upload'] as const
/** Shorter waits are only scheduling overhead and get no span. */
const WAIT_MS_MIN = 5

export function spansOf(traced: TimelineInput): { readonly spans: Span[]; readonly waits: Span[] } {
  const spans = attemptSpans(traced.jobs, traced.nowMs)
  return { spans, waits: waitsOf(traced, spans) }
}

export const attemptSpans = (jobs: readonly JobView[], nowMs: number): Span[] =>
  jobs.flatMap((job) =>
    job.attempts.map((attempt) => ({
      group: attempt.node,
      job,
      attempt,
      ...workTimeOf(attempt, nowMs),
    })),
  )

/** Returns when an attempt worked. The length comes from the phase times, to exclude waiting for a CPU on the node. */
export function workTimeOf(attempt: AttemptView, nowMs: number): Pick<Span, 'fromMs' | 'toMs'> {
  const startedMs = Date.parse(attempt.startedAt)
  const toMs = attempt.endedAt === null ? nowMs : Date.parse(attempt.endedAt)
  const workedMs = ATTEMPT_PHASES.reduce((sum, phase) => sum + (attempt.phases[phase] ?? 0), 0)
  const isKnown = attempt.endedAt !== null && workedMs > 0
  return { fromMs: isKnown ? Math.max(startedMs, toMs - workedMs) : startedMs, toMs }
}

/** Returns a span for each job from the completion of its dependencies to its first attempt. */
function waitsOf({ fromMs, nowMs, jobs, needs }: TimelineInput, spans: readonly Span[]): Span[] {
  const firstMs = new Map<string, number>()
  const doneMs = new Map<string, number>()
  for (const { job, attempt, fromMs: beganMs, toMs } of spans) {
    firstMs.set(job.name, Math.min(beganMs, firstMs.get(job.name) ?? beganMs))
    if (attempt?.state === 'done') doneMs.set(job.name, toMs)
  }
  return jobs.flatMap((job) => {
    const isWaiting = job.state === 'waiting'
    const toMs = firstMs.get(job.name) ?? (isWaiting ? nowMs : fromMs)
    const readyMs = Math.max(
      fromMs,
      ...(needs.get(job.name) ?? []).map((name) => doneMs.get(name) ?? 0),
    )
    const wait = { group: WAITING_SPAN_GROUP, job, attempt: undefined, fromMs: readyMs, toMs }
    return toMs - readyMs < WAIT_MS_MIN ? [] : [wait]
  })
}

interface InTime {
  readonly group: string
  readonly fromMs: number
  readonly toMs: number
}

/** Assigns each span the first free row in its group, so that concurrent spans get different rows. */
export function assignSpanRows<S extends InTime>(spans: readonly S[]): Map<S, number> {
  const rows = new Map<S, number>()
  const freeMs = new Map<string, number[]>()
  for (const span of spans.toSorted((a, b) => a.fromMs - b.fromMs)) {
    const group = freeMs.get(span.group) ?? []
    freeMs.set(span.group, group)
    const found = group.findIndex((ms) => ms <= span.fromMs)
    const row = found === -1 ? group.length : found
    group[row] = span.toMs
    rows.set(span, row)
  }
  return rows
}

/** Returns the critical path: the chain from the last job back through each job's last-finishing dependency. */
export function criticalPath(spans: readonly Span[], needs: DependencyMap): Span[] {
  const last = new Map<string, Span>()
  for (const span of spans)
    if (span.toMs >= (last.get(span.job.name)?.toMs ?? 0)) last.set(span.job.name, span)
  const latest = (names: Iterable<string>): Span | undefined => {
    let found: Span | undefined
    for (const name of names) {
      const span = last.get(name)
      if (span !== undefined && span.toMs > (found?.toMs ?? 0)) found = span
    }
    return found
  }
  const path: Span[] = []
  const seen = new Set<string>()
  for (let span = latest(last.keys()); span !== undefined;) {
    path.unshift(span)
    seen.add(span.job.name)
    span = latest((needs.get(span.job.name) ?? []).filter((name) => !seen.has(name)))
  }
  return path
}
