/**
 * The order of users, who are in groups, by the processors that they have had lately and have now.
 *
 * The score of a user is the average number of processors over the half-life plus the processors in use now, divided by
 * the weight. The lowest score goes first. The score of the group decides; among users of one group their own score
 * does.
 */
import { matchesGlob } from '../../base/glob.ts'
import type { Ledger } from '../state/ledger.ts'
import { isLive, usersOf, type Job } from '../state/model.ts'

interface ShareGroup {
  readonly name: string
  /** Patterns of user names; `*` is any run of characters. A user is in the first group with a pattern that matches. */
  readonly users: readonly string[]
  readonly weight: number
}

export interface ShareOptions {
  readonly halfLifeMs?: number
  readonly groups?: readonly ShareGroup[]
}

export interface ShareView {
  readonly user: string
  readonly group: string
  readonly weight: number
  readonly score: number
  readonly runningCpus: number
  readonly usedCpuMs: number
}

const GROUP_DEFAULT = 'default'
/** The most that a user's own score adds to the score of the group: it orders users of equal groups only. */
const WITHIN_GROUP = 1e-6
/** Use is summed up over a group's users this often; what runs is counted at once. */
const GROUP_USE_MS = 1_000
/** Processors are counted in millionths, so that parts of them add up to nothing again. */
const MILLIONTHS = 1e6
/** Which group a user is in is remembered for so many; beyond it, it is found out anew. */
const GROUPS_KNOWN_MAX = 10_000

interface Group {
  readonly name: string
  readonly weight: number
  readonly users: readonly string[]
  /** In millionths. */
  running: number
}

export class Shares {
  readonly #ledger: Ledger
  readonly #groups: readonly Group[]
  readonly #fallback: Group
  /** The group of a user, as found out before. */
  readonly #known = new Map<string, Group>()
  /** Millionths of processors by user, of attempts that run now. */
  readonly #running = new Map<string, number>()
  /** Decayed use of each group, and when it was summed up. */
  #groupUse: { readonly wallMs: number; readonly usedMs: ReadonlyMap<Group, number> } | undefined

  constructor(ledger: Ledger, { groups = [] }: ShareOptions = {}) {
    this.#ledger = ledger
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

  /** Charges the users of marked jobs. */
  catchUp(): void {
    const { charges } = this.#ledger.marks
    for (let job = charges.take(); job !== undefined; job = charges.take()) this.#charge(job)
  }

  /** Lower goes first. O(1), but for the first call of a moment where there are several groups: O(users). */
  score(user: string): number {
    this.catchUp()
    const group = this.#groupOf(user)
    const own = this.#cpusOf(user)
    // With one group no groups are compared, and the plain number is easier to read.
    if (this.#groups.length === 1) return own
    const running = group.running / MILLIONTHS
    const cpus = (this.#usedBy(group) / this.#halfLifeMs + running) / group.weight
    return cpus + (WITHIN_GROUP * own) / (1 + own)
  }

  /** Counts more or fewer CPUs for the user, to compare scores. The caller undoes it with the opposite number. */
  suppose(user: string, cpus: number): void {
    this.#add(user, Math.trunc(cpus * MILLIONTHS))
  }

  /** Processors that run for the user now. */
  runningCpus(user: string): number {
    this.catchUp()
    return (this.#running.get(user) ?? 0) / MILLIONTHS
  }

  /** All users who have had processors lately or have some now, the next to be served first. */
  view(): ShareView[] {
    this.catchUp()
    const { usage } = this.#ledger.state
    return [...new Set([...usage.users, ...this.#running.keys()])]
      .map((user) => {
        const { name, weight } = this.#groupOf(user)
        return {
          user,
          group: name,
          weight,
          score: this.score(user),
          runningCpus: this.runningCpus(user),
          usedCpuMs: Math.round(usage.of(user, this.#ledger.moment.wallMs)),
        }
      })
      .toSorted((a, b) => a.score - b.score || (a.user < b.user ? -1 : 1))
  }

  /** The state is replayed: counts what runs. */
  recover(): void {
    for (const jobs of this.#ledger.state.openJobs.values())
      for (const job of jobs) this.#ledger.marks.charges.add(job)
  }

  /** Charges the processors of the job's live attempts to the users who wait for it. */
  #charge(job: Job): void {
    const before = job.charge
    if (before !== undefined) for (const user of before.users) this.#add(user, -before.part)
    job.charge = undefined
    let cpus = 0
    for (const attempt of job.attempts)
      if (isLive(attempt) && attempt.inSlot === undefined) cpus += attempt.allotted
    if (cpus === 0) return
    const users = usersOf(job)
    const part = Math.round((cpus * MILLIONTHS) / Math.max(1, users.length))
    for (const user of users) this.#add(user, part)
    job.charge = { users, part }
  }

  #add(user: string, millionths: number): void {
    const now = (this.#running.get(user) ?? 0) + millionths
    if (now === 0) this.#running.delete(user)
    else this.#running.set(user, now)
    this.#groupOf(user).running += millionths
  }

  get #halfLifeMs(): number {
    return this.#ledger.state.usage.halfLifeMs
  }

  #cpusOf(user: string): number {
    const usedMs = this.#ledger.state.usage.of(user, this.#ledger.moment.wallMs)
    return usedMs / this.#halfLifeMs + this.runningCpus(user)
  }

  #usedBy(group: Group): number {
    const { moment, state } = this.#ledger
    const ageMs = moment.wallMs - (this.#groupUse?.wallMs ?? Number.NEGATIVE_INFINITY)
    if (this.#groupUse === undefined || ageMs < 0 || ageMs >= GROUP_USE_MS) {
      const usedMs = new Map<Group, number>()
      for (const user of state.usage.users) {
        const of = this.#groupOf(user)
        usedMs.set(of, (usedMs.get(of) ?? 0) + state.usage.of(user, moment.wallMs))
      }
      this.#groupUse = { wallMs: moment.wallMs, usedMs }
    }
    return this.#groupUse.usedMs.get(group) ?? 0
  }

  #groupOf(user: string): Group {
    const known = this.#known.get(user)
    if (known !== undefined) return known
    const group =
      this.#groups.find(({ users }) => users.some((pattern) => matchesGlob(pattern, user))) ??
      this.#fallback
    if (this.#known.size >= GROUPS_KNOWN_MAX) this.#known.clear()
    this.#known.set(user, group)
    return group
  }
}
