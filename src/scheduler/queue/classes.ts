/**
 * One requirement class: all waiting jobs that the same nodes can run, so that nodes are checked once per class and not
 * once per job.
 *
 * In a class each user has an account; the user who has had the least goes first. An account has a line of jobs, sorted
 * by rank, for each request and priority, and the lines take turns (turns.ts). A job that could start and waits on
 * purpose is set aside with its reason, and the next job is checked.
 */
import { IndexedHeap, type HeapMember } from '../../base/indexed-heap.ts'
import type { Estimate } from '../state/estimates.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { compareRank, type Rank } from './rank.ts'
import { compareStandings, type Standing, type Ticking, type Turn } from './turns.ts'
import type { Requirement } from '../state/requirement.ts'

/** Jobs of a class that are set aside at most; further ones start wherever they can. */
const ASIDE_MAX = 64

/** The largest inputs of a job, with the nodes that have them. */
export interface BigInputs {
  readonly totalBytes: number
  readonly inputs: readonly { readonly bytes: number; readonly holders: ReadonlySet<string> }[]
  /** Nodes that have at least one of the inputs. */
  readonly holders: ReadonlySet<string>
  readonly atMs: number
}

/** A waiting job where it stands. */
export interface Item extends HeapMember {
  readonly job: Job
  readonly rank: Rank
  /** The position of the job among the jobs of its user. */
  readonly standing: Standing
  /** As it was when it was queued, or when a node was last chosen for it. */
  estimate: Estimate
  /** How fast it runs in an emulated environment, to a native one; as old as the estimate. */
  emulationSpeed: number
  readonly home: JobClass
  /** The user whose account the job is in: the user of a waiter who has had the least. */
  readonly user: string
  /** When the time limit of the least patient waiter of the job ends. */
  waitEndMs: number
  /** When a free node was declined first. */
  heldSinceMs: number | undefined
  /** When a node far from its inputs was declined first. */
  farSinceMs: number | undefined
  /** Until when it lets others go before it that are about to be queued; set when it does so first. */
  postponedUntilMs: number | undefined
  /** The largest inputs of the job and the nodes that have them; looked up again after a while. */
  inputs: BigInputs | undefined
}

/**
 * Why a job that could start does not. `held-for`: `node` is busy and is expected to end it sooner all the
 * same. `near-inputs`: `node` has its inputs. `reserved`: the room that is left is kept for a big job.
 */
export interface Aside {
  readonly kind: 'held-for' | 'near-inputs' | 'reserved'
  readonly node: NodeEntry
  /** When it is judged anew at the latest. */
  readonly untilMs: number
  /** When `node` is expected to have room, or to be needed. */
  readonly atMs: number
  /** When the job is expected to end there; infinity where that is not known. */
  readonly finishAtMs: number
}

/** Jobs of one class, one request and one level of priority. */
interface Line extends HeapMember, Ticking {
  readonly standing: Standing
  readonly heap: IndexedHeap<Item>
}

/** The waiting jobs of one user in one class. */
class Account {
  readonly user: string
  readonly #lines = new IndexedHeap<Line>(compareLines)
  /** By request: a line for each level of priority. */
  readonly #byTurn = new Map<Turn, readonly Line[]>()
  size = 0
  /** The job of the user that goes first. */
  first: Item | undefined

  constructor(user: string) {
    this.user = user
  }

  /** The waiting jobs of the user, in no particular order. */
  *items(): Generator<Item> {
    for (const lines of this.#byTurn.values()) for (const { heap } of lines) yield* heap.members
  }

  add(item: Item): void {
    const { standing } = item
    let line = this.#lineOf(standing)
    if (line === undefined) {
      const made: Line = {
        standing,
        heap: new IndexedHeap<Item>(byRank),
        heapAt: -1,
        ticked: () => {
          if (this.#lines.size === 1) return
          this.#lines.moved(made)
          this.#find()
        },
      }
      line = made
      line.heap.add(item)
      this.#byTurn.set(standing.turn, [...(this.#byTurn.get(standing.turn) ?? []), line])
      this.#lines.add(line)
      standing.turn.places.add(line)
    } else {
      line.heap.add(item)
      this.#lines.moved(line)
    }
    this.size += 1
    this.#find()
  }

  remove(item: Item): void {
    const line = this.#lineOf(item.standing)
    if (line === undefined || item.heapAt < 0) return
    line.heap.remove(item)
    this.size -= 1
    if (line.heap.size > 0) this.#lines.moved(line)
    else {
      const { turn } = line.standing
      const others = this.#byTurn.get(turn)?.filter((other) => other !== line) ?? []
      if (others.length === 0) this.#byTurn.delete(turn)
      else this.#byTurn.set(turn, others)
      this.#lines.remove(line)
      turn.places.delete(line)
    }
    this.#find()
  }

  #lineOf({ turn, level }: Standing): Line | undefined {
    return this.#byTurn.get(turn)?.find(({ standing }) => standing.level === level)
  }

  #find(): void {
    this.first = this.#lines.first?.heap.first
  }
}

const byRank = (a: Item, b: Item): number => compareRank(a.rank, b.rank)

function compareLines(a: Line, b: Line): number {
  const byTurn = compareStandings(a.standing, b.standing)
  if (byTurn !== 0) return byTurn
  const { first } = a.heap
  const other = b.heap.first
  return first === undefined || other === undefined ? 0 : compareRank(first.rank, other.rank)
}

export type Score = (user: string) => number

export class JobClass {
  readonly key: string
  readonly requirement: Requirement
  /** Nodes that failed the jobs of this class; used only while no other node matches. */
  readonly avoid: ReadonlySet<string>
  /** Nodes that these jobs cannot be granted to. */
  readonly cut: ReadonlySet<string>
  /**
   * `fresh`: any node may be able to start its first job. `woken`: only nodes that have changed may.
   * `blocked`: none is.
   */
  state: 'fresh' | 'woken' | 'blocked' = 'fresh'
  /** Jobs that could wait at another job, or fail at once, when no node can ever run them. */
  readonly fickle = new Set<Job>()
  readonly aside = new Map<Item, Aside>()
  readonly #accounts = new Map<string, Account>()
  #first: Item | undefined
  #firstStamp: number | undefined

  constructor(options: Pick<JobClass, 'key' | 'requirement' | 'avoid' | 'cut'>) {
    this.key = options.key
    this.requirement = options.requirement
    this.avoid = options.avoid
    this.cut = options.cut
  }

  get size(): number {
    let size = this.aside.size
    for (const account of this.#accounts.values()) size += account.size
    return size
  }
  get isEmpty(): boolean {
    return this.#accounts.size === 0 && this.aside.size === 0
  }
  /** Sorted by rank; the next job to start is at the end. O(n log n). */
  get items(): Item[] {
    return [...this.all()].toSorted(
      (a, b) => compareStandings(b.standing, a.standing) || compareRank(b.rank, a.rank),
    )
  }
  /** In no useful order. */
  *all(): Generator<Item> {
    for (const account of this.#accounts.values()) yield* account.items()
    yield* this.aside.keys()
  }

  add(item: Item): void {
    this.#firstStamp = undefined
    let account = this.#accounts.get(item.user)
    if (account === undefined) {
      account = new Account(item.user)
      this.#accounts.set(item.user, account)
    }
    account.add(item)
    this.noteWaiters(item.job)
  }

  /** The job, which is of this class, may have other waiters than before. */
  noteWaiters(job: Job): void {
    let isFickle = job.waiters.size > 1
    for (const { request } of job.waiters) isFickle ||= request.wire.noWait
    if (isFickle) this.fickle.add(job)
    else this.fickle.delete(job)
  }

  remove(item: Item): void {
    this.#take(item)
    this.aside.delete(item)
    this.fickle.delete(item.job)
  }

  /**
   * The next job to start that is not set aside. With the same `stamp` as in the last call, the scores are taken to be
   * the same.
   */
  first(score: Score, stamp?: number): Item | undefined {
    if (stamp !== undefined && stamp === this.#firstStamp) return this.#first
    this.#first = this.#find(score)
    this.#firstStamp = stamp
    return this.#first
  }

  #find(score: Score): Item | undefined {
    let best: Item | undefined
    let bestScore = 0
    for (const { user, first: item } of this.#accounts.values()) {
      if (item === undefined) continue
      if (this.#accounts.size === 1) return item
      const itemScore = score(user)
      if (
        best === undefined ||
        itemScore < bestScore ||
        (itemScore === bestScore && compareRank(item.rank, best.rank) < 0)
      ) {
        best = item
        bestScore = itemScore
      }
    }
    return best
  }

  setAside(item: Item, why: Aside): void {
    this.#take(item)
    this.aside.set(item, why)
  }

  /** The item is no longer set aside. */
  putBack(item: Item): void {
    if (this.aside.delete(item)) this.add(item)
  }

  #take(item: Item): void {
    this.#firstStamp = undefined
    const account = this.#accounts.get(item.user)
    if (account === undefined) return
    account.remove(item)
    if (account.size === 0) this.#accounts.delete(item.user)
  }
}

/**
 * Negative if `a` goes before `b`: the job of the user who has had less goes first, then the job of the request that
 * has had less, then the job with the better rank.
 */
export function compareItems(a: Item, b: Item, score: Score): number {
  const byTurn =
    a.user === b.user ? compareStandings(a.standing, b.standing) : score(a.user) - score(b.user)
  return byTurn || compareRank(a.rank, b.rank)
}

/** Whether the class may have one more that is set aside. */
export function hasRoomAside(home: JobClass): boolean {
  return home.aside.size < ASIDE_MAX
}
