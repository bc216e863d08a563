/**
 * Fair share: orders users and groups by recent and current CPU usage.
 *
 * A score is the average CPU count over the half-life plus the CPUs in use now, divided by the weight. The lowest group
 * score goes first; within a group, the lowest user score.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { matchesGlob } from '../../base/glob.ts'
import { movedNowOf } from '../../wire/jobs/lending.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { isAttemptLive, usersOf, type Job } from '../state/model.ts'

interface ShareGroup {
  readonly name: string
  /** Patterns of user names; `*` is any run of characters. A user is in the first group with a pattern that matches. */
  readonly users: readonly string[]
  readonly weight: number
}

export interface FairShareOptions {
  readonly halfLifeMs?: number
  readonly groups?: readonly ShareGroup[]
}

export interface UserShareView {
  readonly user: string
  readonly group: string
  readonly weight: number
  readonly score: number
  readonly runningCpus: number
  readonly usedCpuMs: number
}

const GROUP_DEFAULT = 'default'
/** Maximum that a user's score adds to the group's score; small enough to act only as a tie-breaker. */
const WITHIN_GROUP = 1e-6
/** How often a group's past usage is re-summed. Running CPUs are counted immediately. */
const GROUP_USE_MS = 1_000
/** CPUs are counted in integer millionths, so that adding and removing fractions leaves no rounding error. */
const MILLIONTHS = 1e6
/** Maximum number of cached user-to-group mappings; the cache is cleared when full. */
const GROUPS_KNOWN_MAX = 10_000

interface Group {
  readonly name: string
  readonly weight: number
  readonly users: readonly string[]
  /** CPUs in use by the group, in millionths. */
  running: number
}

export class FairShares {
  readonly #context: SchedulerContext
  readonly #groups: readonly Group[]
  readonly #fallback: Group
  readonly #known = new BoundedMap<string, Group>(GROUPS_KNOWN_MAX)
  /** CPUs in use by each user, in millionths. */
  readonly #running = new Map<string, number>()
  /** Decayed use of each group, and when it was summed up. */
  #groupUse: { readonly wallMs: number; readonly usedMs: ReadonlyMap<Group, number> } | undefined

  constructor(context: SchedulerContext, { groups = [] }: FairShareOptions = {}) {
    this.#context = context
    const made = groups.map(({ name, users, weight }): Group => ({
      name,
      weight,
      users,
      running: 0,
    }))
    this.#fallback = made.find(({ name }) => name === GROUP_DEFAULT) ?? {
      name: GROUP_DEFAULT,
      weight: 1,
      users: [],
      running: 0,
    }
    this.#groups = made.includes(this.#fallback) ? made : [...made, this.#fallback]
  }

  /** Updates the users' CPU charges for jobs marked as changed. */
  catchUp(): void {
    const { charges } = this.#context.marks
    for (let job = charges.take(); job !== undefined; job = charges.take()) this.#charge(job)
  }

  /** Returns the user's score; lower goes first. O(1), except O(users) when group usage must be re-summed. */
  score(user: string): number {
    this.catchUp()
    const group = this.#groupOf(user)
    const own = this.#cpusOf(user)
    // With a single group, return the user's own score, which is easier to read than a combined score.
    if (this.#groups.length === 1) return own
    const running = group.running / MILLIONTHS
    const cpus = (this.#usedBy(group) / this.#halfLifeMs + running) / group.weight
    return cpus + (WITHIN_GROUP * own) / (1 + own)
  }

  /** Temporarily adjusts the user's CPU count for a what-if comparison. The caller must undo it with `-cpus`. */
  suppose(user: string, cpus: number): void {
    this.#add(user, Math.trunc(cpus * MILLIONTHS))
  }

  runningCpus(user: string): number {
    this.catchUp()
    return (this.#running.get(user) ?? 0) / MILLIONTHS
  }

  /** Lists all users with recent or current CPU usage, in fair-share order. */
  view(): UserShareView[] {
    this.catchUp()
    const { usage } = this.#context.state
    return [...new Set([...usage.users, ...this.#running.keys()])]
      .map((user) => {
        const { name, weight } = this.#groupOf(user)
        return {
          user,
          group: name,
          weight,
          score: this.score(user),
          runningCpus: this.runningCpus(user),
          usedCpuMs: Math.round(usage.of(user, this.#context.eventTime.wallMs)),
        }
      })
      .toSorted((a, b) => a.score - b.score || (a.user < b.user ? -1 : 1))
  }

  /** Recounts the running jobs after journal replay. */
  recover(): void {
    for (const jobs of this.#context.state.openJobs.values())
      for (const job of jobs) this.#context.marks.charges.add(job)
  }

  /** Charges the CPUs of the job's live attempts, and those that lenders use for them, to the users who wait for it. */
  #charge(job: Job): void {
    const before = job.charge
    if (before !== undefined) for (const user of before.users) this.#add(user, -before.portion)
    job.charge = undefined
    let cpus = 0
    for (const attempt of job.attempts)
      if (isAttemptLive(attempt) && attempt.inSlot === undefined)
        cpus += attempt.allotted + movedNowOf(attempt.load?.lending)
    if (cpus === 0) return
    const users = usersOf(job)
    const portion = Math.round((cpus * MILLIONTHS) / Math.max(1, users.length))
    for (const user of users) this.#add(user, portion)
    job.charge = { users, portion }
  }

  #add(user: string, millionths: number): void {
    const now = (this.#running.get(user) ?? 0) + millionths
    if (now === 0) this.#running.delete(user)
    else this.#running.set(user, now)
    this.#groupOf(user).running += millionths
  }

  get #halfLifeMs(): number {
    return this.#context.state.usage.halfLifeMs
  }

  #cpusOf(user: string): number {
    const usedMs = this.#context.state.usage.of(user, this.#context.eventTime.wallMs)
    return usedMs / this.#halfLifeMs + this.runningCpus(user)
  }

  #usedBy(group: Group): number {
    const { eventTime, state } = this.#context
    const ageMs = eventTime.wallMs - (this.#groupUse?.wallMs ?? Number.NEGATIVE_INFINITY)
    if (this.#groupUse === undefined || ageMs < 0 || ageMs >= GROUP_USE_MS) {
      const usedMs = new Map<Group, number>()
      for (const user of state.usage.users) {
        const of = this.#groupOf(user)
        usedMs.set(of, (usedMs.get(of) ?? 0) + state.usage.of(user, eventTime.wallMs))
      }
      this.#groupUse = { wallMs: eventTime.wallMs, usedMs }
    }
    return this.#groupUse.usedMs.get(group) ?? 0
  }

  #groupOf(user: string): Group {
    const known = this.#known.get(user)
    if (known !== undefined) return known
    const group =
      this.#groups.find(({ users }) => users.some((pattern) => matchesGlob(pattern, user))) ??
      this.#fallback
    this.#known.set(user, group)
    return group
  }
}
