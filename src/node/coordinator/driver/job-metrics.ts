/** Counts job outcomes and durations since this coordinator started, for its metrics. */
import type { Attempt } from '../../../scheduler/state/model.ts'
import type { JournalRecord } from '../../../wire/work/journal-records.ts'

/** Histogram bucket bounds for job phases, in seconds. */
const PHASE_ENDS_S = [0.01, 0.05, 0.25, 1, 5, 15, 60, 300, 1800, 7200, Infinity] as const
/** Histogram bucket bounds for the scheduler's event handling, in seconds. */
const EVENT_ENDS_S = [0.0001, 0.0005, 0.002, 0.01, 0.05, 0.25, 1, Infinity] as const

export class DurationHistogram {
  readonly endsS: readonly number[]
  /** Cumulative count for each bucket bound. */
  readonly counts: number[]
  sumS = 0

  constructor(endsS: readonly number[]) {
    this.endsS = endsS
    this.counts = endsS.map(() => 0)
  }

  add(seconds: number): void {
    this.sumS += seconds
    for (let at = this.endsS.length - 1; at >= 0 && seconds <= (this.endsS[at] ?? 0); at -= 1)
      this.counts[at] = (this.counts[at] ?? 0) + 1
  }
}

export class JobMetrics {
  /** Job counts by outcome: `built`, `cached` or `failed`. */
  readonly jobs = new Map<string, number>()
  readonly attempts = new Map<string, number>()
  readonly lost = new Map<string, number>()
  /** Counts of jobs built on several nodes, by whether the outputs were `equal` or `different`. */
  readonly compared = new Map<string, number>()
  /** Durations by phase: `queue`, `fetch`, `build` and `upload`. */
  readonly phases = new Map<string, DurationHistogram>()
  /** Time that the scheduler spent on each event. */
  readonly events = new DurationHistogram(EVENT_ENDS_S)

  /** Updates the counts from a journal record. `find` looks up an attempt by id. */
  take(fact: JournalRecord, find: (id: string) => Attempt | undefined, nowMs: number): void {
    const { type } = fact
    if (type === 'pinned') add(this.jobs, fact.cached ? 'cached' : 'built')
    if (type === 'failed') add(this.jobs, 'failed')
    if (type === 'verified') add(this.compared, 'equal')
    if (type === 'diverged') add(this.compared, 'different')
    if (type === 'granted') {
      const sinceMs = find(fact.attempt)?.job.waitingSinceMs
      if (sinceMs !== undefined) this.#took('queue', nowMs - sinceMs)
    }
    if (type === 'ended') {
      add(this.attempts, fact.state)
      if (fact.state === 'lost') add(this.lost, fact.cause ?? 'other')
      const { fetch, build, upload } = fact.phases
      if (fetch !== undefined) this.#took('fetch', fetch)
      if (build !== undefined) this.#took('build', build)
      if (upload !== undefined) this.#took('upload', upload)
    }
  }

  #took(phase: string, ms: number): void {
    let durations = this.phases.get(phase)
    if (durations === undefined) {
      durations = new DurationHistogram(PHASE_ENDS_S)
      this.phases.set(phase, durations)
    }
    durations.add(Math.max(0, ms) / 1000)
  }
}

function add(counts: Map<string, number>, name: string): void {
  counts.set(name, (counts.get(name) ?? 0) + 1)
}
