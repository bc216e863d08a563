/**
 * A job class holds all waiting jobs that the same nodes can run, so nodes are checked once per class.
 *
 * Within a class, the user with the least recent usage goes first. Each user has one rank-ordered queue per request and
 * priority, and these queues take turns (fair-queue-clocks.ts). A job that deliberately waits is deferred ("set aside")
 * so that the next job can be considered.
 */
import { IndexedHeap, type HeapMember } from '../../base/indexed-heap.ts'
import type { Estimate } from '../state/run-summary.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { compareRank, type Rank } from './rank.ts'
import {
  compareFairQueuePositions,
  type FairQueuePosition,
  type FairQueueClockListener,
  type FairQueueClock,
} from './fair-queue-clocks.ts'
import type { Requirement } from '../state/requirement.ts'

/** Maximum number of deferred jobs per class; further jobs start on any free node. */
const ASIDE_MAX = 64

/** The largest inputs of a job, with the nodes that have them. */
export interface LargestJobInputs {
  readonly totalBytes: number
  readonly inputs: readonly { readonly bytes: number; readonly holders: ReadonlySet<string> }[]
  /** Nodes that have at least one of the inputs. */
  readonly holders: ReadonlySet<string>
  readonly atMs: number
}

export interface QueueItem extends HeapMember {
  readonly job: Job
  readonly rank: Rank
  readonly queuePosition: FairQueuePosition
  /** The job's estimate as of queueing or the latest placement attempt. */
  estimate: Estimate
  /** The job's emulated speed relative to native; updated together with `estimate`. */
  emulationSpeed: number
  readonly jobClass: JobClass
  /** The user that the job is queued under: among its waiters, the one with the best fair-share score. */
  readonly user: string
  /** The earliest wait deadline among the job's waiters. */
  waitEndMs: number
  /** When the job first declined a free node to wait for a faster one. */
  heldSinceMs: number | undefined
  /** When the job first declined a free node to wait for one that has its inputs. */
  farSinceMs: number | undefined
  /** End of the one-time grace period in which the job yields to jobs that are about to be queued. */
  postponedUntilMs: number | undefined
  /** The largest inputs of the job and the nodes that have them; looked up again after a while. */
  inputs: LargestJobInputs | undefined
}

/**
 * Why a startable job is deferred. `held-for`: `node` is busy but should still finish the job sooner. `near-inputs`:
 * `node` has its inputs. `reserved`: the free capacity is reserved for a big job.
 */
export interface JobDeferral {
  readonly kind: 'held-for' | 'near-inputs' | 'reserved'
  readonly node: NodeEntry
  /** Deadline for re-evaluating the job. */
  readonly untilMs: number
  /** When `node` is expected to be free, or to be needed by its reservation. */
  readonly atMs: number
  /** When the job should finish on `node`; infinity if unknown. */
  readonly finishAtMs: number
}

/** Jobs of one class, one request and one level of priority. */
interface Line extends HeapMember, FairQueueClockListener {
  readonly queuePosition: FairQueuePosition
  readonly heap: IndexedHeap<QueueItem>
}

/** The waiting jobs of one user in one class. */
class Account {
  readonly user: string
  readonly #lines = new IndexedHeap<Line>(compareLines)
  /** For each request, one queue per priority level. */
  readonly #byTurn = new Map<FairQueueClock, readonly Line[]>()
  size = 0
  first: QueueItem | undefined

  constructor(user: string) {
    this.user = user
  }

  *items(): Generator<QueueItem> {
    for (const lines of this.#byTurn.values()) for (const { heap } of lines) yield* heap.members
  }

  add(item: QueueItem): void {
    const { queuePosition } = item
    let line = this.#lineOf(queuePosition)
    if (line === undefined) {
      const made: Line = {
        queuePosition,
        heap: new IndexedHeap<QueueItem>(byRank),
        heapAt: -1,
        ticked: () => {
          if (this.#lines.size === 1) return
          this.#lines.moved(made)
          this.#find()
        },
      }
      line = made
      line.heap.add(item)
      this.#byTurn.set(queuePosition.turn, [...(this.#byTurn.get(queuePosition.turn) ?? []), line])
      this.#lines.add(line)
      queuePosition.turn.places.add(line)
    } else {
      line.heap.add(item)
      this.#lines.moved(line)
    }
    this.size += 1
    this.#find()
  }

  remove(item: QueueItem): void {
    const line = this.#lineOf(item.queuePosition)
    if (line === undefined || item.heapAt < 0) return
    line.heap.remove(item)
    this.size -= 1
    if (line.heap.size > 0) this.#lines.moved(line)
    else {
      const { turn } = line.queuePosition
      const others = this.#byTurn.get(turn)?.filter((other) => other !== line) ?? []
      if (others.length === 0) this.#byTurn.delete(turn)
      else this.#byTurn.set(turn, others)
      this.#lines.remove(line)
      turn.places.delete(line)
    }
    this.#find()
  }

  #lineOf({ turn, level }: FairQueuePosition): Line | undefined {
    return this.#byTurn.get(turn)?.find(({ queuePosition }) => queuePosition.level === level)
  }

  #find(): void {
    this.first = this.#lines.first?.heap.first
  }
}

const byRank = (a: QueueItem, b: QueueItem): number => compareRank(a.rank, b.rank)

function compareLines(a: Line, b: Line): number {
  const byTurn = compareFairQueuePositions(a.queuePosition, b.queuePosition)
  if (byTurn !== 0) return byTurn
  const { first } = a.heap
  const other = b.heap.first
  return first === undefined || other === undefined ? 0 : compareRank(first.rank, other.rank)
}

export type UserScoreFn = (user: string) => number

export class JobClass {
  readonly key: string
  readonly requirement: Requirement
  /** Nodes that failed the jobs of this class; used only while no other node matches. */
  readonly avoid: ReadonlySet<string>
  /** Nodes that these jobs cannot be granted to. */
  readonly cut: ReadonlySet<string>
  /** Which nodes might start the first job: any (`fresh`), only changed ones (`woken`), or none (`blocked`). */
  state: 'fresh' | 'woken' | 'blocked' = 'fresh'
  /** Jobs to re-evaluate if the class becomes unsatisfiable: those with several waiters or a `noWait` waiter. */
  readonly fickle = new Set<Job>()
  readonly aside = new Map<QueueItem, JobDeferral>()
  readonly #accounts = new Map<string, Account>()
  #first: QueueItem | undefined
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
  /** All jobs in reverse start order. O(n log n). */
  get items(): QueueItem[] {
    return [...this.all()].toSorted(
      (a, b) =>
        compareFairQueuePositions(b.queuePosition, a.queuePosition) || compareRank(b.rank, a.rank),
    )
  }
  /** Yields all jobs, including deferred ones, in no particular order. */
  *all(): Generator<QueueItem> {
    for (const account of this.#accounts.values()) yield* account.items()
    yield* this.aside.keys()
  }

  add(item: QueueItem): void {
    this.#firstStamp = undefined
    let account = this.#accounts.get(item.user)
    if (account === undefined) {
      account = new Account(item.user)
      this.#accounts.set(item.user, account)
    }
    account.add(item)
    this.noteWaiters(item.job)
  }

  /** Updates the set of jobs to re-evaluate if the class becomes unsatisfiable. Call when waiters change. */
  noteWaiters(job: Job): void {
    let isFickle = job.waiters.size > 1
    for (const { request } of job.waiters) isFickle ||= request.wire.noWait
    if (isFickle) this.fickle.add(job)
    else this.fickle.delete(job)
  }

  remove(item: QueueItem): void {
    this.#take(item)
    this.aside.delete(item)
    this.fickle.delete(item.job)
  }

  /** Returns the next job that is not deferred. The result is cached while `stamp`, the scores' version, is unchanged. */
  first(score: UserScoreFn, stamp?: number): QueueItem | undefined {
    if (stamp !== undefined && stamp === this.#firstStamp) return this.#first
    this.#first = this.#find(score)
    this.#firstStamp = stamp
    return this.#first
  }

  #find(score: UserScoreFn): QueueItem | undefined {
    let best: QueueItem | undefined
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

  setAside(item: QueueItem, why: JobDeferral): void {
    this.#take(item)
    this.aside.set(item, why)
  }

  putBack(item: QueueItem): void {
    if (this.aside.delete(item)) this.add(item)
  }

  #take(item: QueueItem): void {
    this.#firstStamp = undefined
    const account = this.#accounts.get(item.user)
    if (account === undefined) return
    account.remove(item)
    if (account.size === 0) this.#accounts.delete(item.user)
  }
}

/** Negative if `a` starts before `b`. Compares users' fair shares, then requests' virtual clocks, then rank. */
export function compareQueueItems(a: QueueItem, b: QueueItem, score: UserScoreFn): number {
  const byTurn =
    a.user === b.user
      ? compareFairQueuePositions(a.queuePosition, b.queuePosition)
      : score(a.user) - score(b.user)
  return byTurn || compareRank(a.rank, b.rank)
}

export function canDeferMore(jobClass: JobClass): boolean {
  return jobClass.aside.size < ASIDE_MAX
}
