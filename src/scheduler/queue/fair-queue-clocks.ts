/**
 * Fair queueing among one user's requests: each gets an equal part of the user's share.
 *
 * Each request has a virtual clock that advances by the expected CPU time of every job it starts, and the lowest clock
 * goes first. A new or previously idle request starts at the average clock, so idle time earns no credit and a stream
 * of small requests cannot starve an older one.
 *
 * Priority is compared before the clocks. Ageing adds one point per minute, up to the highest priority among the user's
 * waiting jobs, so no request starves.
 */
import { priorityOf, type Job, type Request, type Step } from '../state/model.ts'

const MINUTE_MS = 60_000
/** The minimum cost of a job, also for a job of unknown duration. */
const COST_MS_MIN = 100

/** A heap entry that must be repositioned when its request's virtual clock advances. */
export interface FairQueueClockListener {
  /** Called when the request's virtual clock has advanced. */
  ticked(): void
}

/** A busy period: an interval during which a user continuously has waiting jobs. */
interface Period {
  /** Virtual time of the user's busy period: roughly the average of the requests' virtual clocks. */
  nowMs: number
  requestCount: number
  /** Counts of waiting jobs, by priority. */
  readonly counts: Map<number, number>
}

export interface FairQueueClock {
  readonly request: Request
  period: Period | undefined
  usedMs: number
  /** Number of the request's waiting jobs. */
  count: number
  readonly places: Set<FairQueueClockListener>
}

/** The position of a job among the jobs of its user. */
export interface FairQueuePosition {
  readonly turn: FairQueueClock
  readonly priority: number
  /** The priority, raised by age. */
  readonly level: number
}

export class FairQueueClocks {
  readonly #turns = new WeakMap<Request, FairQueueClock>()
  readonly #periods = new Map<string, Period>()

  /** Returns the job's best position among those of `user`'s requests that wait for it. */
  of(job: Job, user: string, wallMs: number): FairQueuePosition {
    let best: FairQueuePosition | undefined
    for (const step of job.waiters) {
      if (step.request.wire.user !== user) continue
      const priority = priorityOf(step)
      const standing = {
        turn: this.#turnOf(step.request),
        priority,
        level: this.#levelOf(step, priority, wallMs),
      }
      if (best === undefined || compareFairQueuePositions(standing, best) < 0) best = standing
    }
    if (best === undefined) throw new Error(`nobody of ${user} waits for ${job.id}`)
    return best
  }

  #turnOf(request: Request): FairQueueClock {
    const known = this.#turns.get(request)
    if (known !== undefined) return known
    const turn = {
      request,
      period: undefined,
      usedMs: 0,
      count: 0,
      places: new Set<FairQueueClockListener>(),
    }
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

  /** Counts a job that has entered the queue. */
  joined({ turn, priority }: FairQueuePosition): void {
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

  /** Stops counting a job that has left the queue. */
  left({ turn, priority }: FairQueuePosition): void {
    turn.count -= 1
    const { period } = turn
    if (turn.count === 0 && period !== undefined) period.requestCount -= 1
    const left = (period?.counts.get(priority) ?? 0) - 1
    if (left > 0) period?.counts.set(priority, left)
    else period?.counts.delete(priority)
    const { user } = turn.request.wire
    if (period?.counts.size === 0 && this.#periods.get(user) === period) this.#periods.delete(user)
  }

  /** Advances the request's clock when one of its jobs starts. `cpuMs` is the job's expected CPU time. */
  started({ turn }: FairQueuePosition, cpuMs: number): void {
    const { period, usedMs } = turn
    const costMs = Math.max(COST_MS_MIN, cpuMs)
    // Advance the user's virtual time, at which new requests start. Dividing by count + 1 puts a new request ahead of
    // one that just started a job; the `max` keeps blocked requests from holding that time back.
    if (period !== undefined)
      period.nowMs = Math.max(usedMs, period.nowMs + costMs / (period.requestCount + 1))
    turn.usedMs += costMs
    for (const place of turn.places) place.ticked()
  }
}

/** Negative when `a` goes before `b`; 0 for jobs of one request with one priority, and for requests with equal clocks. */
export function compareFairQueuePositions(a: FairQueuePosition, b: FairQueuePosition): number {
  return b.level - a.level || (a.turn === b.turn ? 0 : a.turn.usedMs - b.turn.usedMs)
}
