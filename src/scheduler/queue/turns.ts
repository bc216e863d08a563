/**
 * The requests of one user take turns: each gets an equal part of what the user gets, in whatever order they were
 * submitted.
 *
 * Every request has a clock, which advances by the expected processor time of each of its jobs that starts. The request
 * whose clock is furthest behind goes first. The clock of a request that is new, or had no job to start for a while,
 * begins where the others are on average: the request gets no credit for that time, and many small requests that come one
 * after the other keep no earlier one waiting.
 *
 * Priority counts before the clocks. Age raises a priority by a point per minute, at most to the highest priority among
 * the user's waiting jobs: from then on both requests take turns, and neither keeps the other waiting for ever.
 */
import { priorityOf, type Job, type Request, type Step } from '../state/model.ts'

const MINUTE_MS = 60_000
/** The minimum cost of a job, also for a job of unknown duration. */
const COST_MS_MIN = 100

/** An entry in a heap that is ordered by the clocks of requests. */
export interface Ticking {
  /** Called when the clock of the request has advanced. */
  ticked(): void
}

/** The time from when a job of a user begins to wait until no job of the user waits. */
interface Period {
  /** Where the clocks of the requests are: it advances by the part of each in every job that starts. */
  nowMs: number
  /** Requests with waiting jobs. */
  requestCount: number
  /** Counts of waiting jobs, by priority. */
  readonly counts: Map<number, number>
}

/** The clock of one request. */
export interface Turn {
  readonly request: Request
  period: Period | undefined
  usedMs: number
  /** Count of the waiting jobs of the request. */
  count: number
  readonly places: Set<Ticking>
}

/** The position of a job among the jobs of its user. */
export interface Standing {
  readonly turn: Turn
  readonly priority: number
  /** The priority, raised by age. */
  readonly level: number
}

export class Turns {
  readonly #turns = new WeakMap<Request, Turn>()
  readonly #periods = new Map<string, Period>()

  /** The position of the job by the request of the user that goes first among those that wait for the job. */
  of(job: Job, user: string, wallMs: number): Standing {
    let best: Standing | undefined
    for (const step of job.waiters) {
      if (step.request.wire.user !== user) continue
      const priority = priorityOf(step)
      const standing = {
        turn: this.#turnOf(step.request),
        priority,
        level: this.#levelOf(step, priority, wallMs),
      }
      if (best === undefined || compareStandings(standing, best) < 0) best = standing
    }
    if (best === undefined) throw new Error(`nobody of ${user} waits for ${job.id}`)
    return best
  }

  #turnOf(request: Request): Turn {
    const known = this.#turns.get(request)
    if (known !== undefined) return known
    const turn = { request, period: undefined, usedMs: 0, count: 0, places: new Set<Ticking>() }
    this.#turns.set(request, turn)
    return turn
  }

  #levelOf({ request }: Step, priority: number, wallMs: number): number {
    const minutes = Math.floor((wallMs - request.wire.submittedAtWall) / MINUTE_MS)
    if (minutes <= 0) return priority
    let highest = priority
    for (const other of this.#periods.get(request.wire.user)?.counts.keys() ?? [])
      highest = Math.max(highest, other)
    return Math.min(highest, priority + minutes)
  }

  /** To be called when a job begins to wait. */
  joined({ turn, priority }: Standing): void {
    const { user } = turn.request.wire
    let period = this.#periods.get(user)
    if (period === undefined) {
      period = { nowMs: 0, requestCount: 0, counts: new Map() }
      this.#periods.set(user, period)
    }
    if (turn.period !== period) turn.usedMs = period.nowMs
    else if (turn.count === 0) turn.usedMs = Math.max(turn.usedMs, period.nowMs)
    turn.period = period
    if (turn.count === 0) period.requestCount += 1
    turn.count += 1
    period.counts.set(priority, (period.counts.get(priority) ?? 0) + 1)
  }

  /** To be called when the job no longer waits. */
  left({ turn, priority }: Standing): void {
    turn.count -= 1
    const { period } = turn
    if (turn.count === 0 && period !== undefined) period.requestCount -= 1
    const left = (period?.counts.get(priority) ?? 0) - 1
    if (left > 0) period?.counts.set(priority, left)
    else period?.counts.delete(priority)
    const { user } = turn.request.wire
    if (period?.counts.size === 0 && this.#periods.get(user) === period) this.#periods.delete(user)
  }

  /** To be called when the job is about to start; `cpuMs` is its expected processor time. */
  started({ turn }: Standing, cpuMs: number): void {
    const { period, usedMs } = turn
    const costMs = Math.max(COST_MS_MIN, cpuMs)
    // One more than there are, so that who comes next goes before a request that has just started a job. Requests whose
    // jobs cannot start hold the average back, but nobody gets credit for that.
    if (period !== undefined)
      period.nowMs = Math.max(usedMs, period.nowMs + costMs / (period.requestCount + 1))
    turn.usedMs += costMs
    for (const place of turn.places) place.ticked()
  }
}

/**
 * Negative when `a` goes before `b`; 0 for jobs of one request with one priority, and for requests with equal clocks.
 */
export function compareStandings(a: Standing, b: Standing): number {
  return b.level - a.level || (a.turn === b.turn ? 0 : a.turn.usedMs - b.turn.usedMs)
}
