/** The queues of waiting jobs, one per job class. Insertion and removal are O(log class size). */
import { DeadlineQueue } from '../../base/indexed-heap.ts'
import { QUEUE_WAIT_MS_DEFAULT } from '../../wire/api/api.ts'
import { JobClass, type JobDeferral, type QueueItem } from './classes.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { BuilderAvailability } from './builders.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { FairShareScoreCache } from './scores.ts'
import type { CapacityForecast } from './forecast.ts'
import type { FairShares } from './shares.ts'
import { PackingPolicy } from './packing-policy.ts'
import { waitingSinceOf, type Job, type Step } from '../state/model.ts'
import { withPreferredPrograms } from '../match/programs.ts'
import { compareRank, rankOf } from './rank.ts'
import { FairQueueClocks } from './fair-queue-clocks.ts'
import type { Requirement } from '../state/requirement.ts'
import { requiredResourcesOf, type IndexedNode } from '../nodes/kinds.ts'
import { EMULATION_SPEED } from '../state/estimates.ts'
import type { UserlandChoice } from './userland-choice.ts'
import { requirementOf, withMemory } from '../match/requirements.ts'
import { barredNodesOf } from '../state/verification-history.ts'

/** Maximum number of jobs re-evaluated per sweep; later sweeps continue with the rest. */
const SWEPT_MAX = 4_096

interface Deps {
  readonly builders: BuilderAvailability
  readonly placementIndex: NodePlacementIndex
  readonly scores: FairShareScoreCache
  readonly forecast: CapacityForecast
  readonly shares: FairShares
  readonly userlands: UserlandChoice
}

export class JobClassQueues {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly packingPolicy = new PackingPolicy()
  readonly #classes = new Map<string, JobClass>()
  /** The entry of each queued job. Stale entries are removed lazily, when they reach the front. */
  readonly #items = new Map<Job, QueueItem>()
  /** Classes whose first job may be able to start. */
  readonly #active = new Set<JobClass>()
  /** Deadlines for re-evaluating deferred jobs. */
  readonly #asides = new DeadlineQueue<QueueItem>()
  /** Lower bound on the wait deadlines of all queued jobs. */
  #soonestEndMs = Number.POSITIVE_INFINITY
  readonly #fairClocks = new FairQueueClocks()
  classesMade = 0
  /** Number of calls of `put` so far. Tests use it to measure cost. */
  putCount = 0
  #swept: Iterator<QueueItem> | undefined
  #outdatedCount = 0
  /** The classes by the tools that they name. */
  readonly #byTools = new Map<string, Set<JobClass>>()

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get all(): IterableIterator<JobClass> {
    return this.#classes.values()
  }
  /** One requirement for each set of tools that waiting jobs name. */
  get toolNeeds(): Requirement[] {
    return [...this.#byTools.values()].flatMap(([first]) => first?.requirement ?? [])
  }
  get active(): ReadonlySet<JobClass> {
    return this.#active
  }
  get jobCount(): number {
    return this.#items.size
  }
  get nextDeadlineMs(): number {
    return this.#asides.nextMs
  }

  /** Queues the job, or moves it to its correct class and position. `asked` is its waiters' requirement. */
  put(job: Job, asked = requirementOf(job.waiters)): void {
    this.putCount += 1
    const estimate = this.estimateOf(job)
    const requirement = this.#requirementOf(job, asked, estimate.memoryBytes)
    const barred = barredNodesOf(job)
    const avoid = this.#deps.builders.avoidedBy(job)
    const key = requirement.key + namesOf('avoid', avoid) + namesOf('cut', barred)
    const rank = rankOf(job, estimate)
    const user = this.userOf(job)
    const queuePosition = this.#fairClocks.of(job, user, this.#context.eventTime.wallMs)
    const before = this.#items.get(job)
    if (before !== undefined) {
      if (
        before.jobClass.key === key &&
        before.user === user &&
        before.queuePosition.turn === queuePosition.turn &&
        before.queuePosition.priority === queuePosition.priority &&
        before.queuePosition.level === queuePosition.level &&
        compareRank(before.rank, rank) === 0
      ) {
        // The job keeps its queue position, but its waiters may have changed.
        before.jobClass.noteWaiters(job)
        this.#limit(before)
        return
      }
      this.remove(job)
    }
    let jobClass = this.#classes.get(key)
    if (jobClass === undefined) {
      jobClass = new JobClass({ key, requirement, avoid, cut: barred })
      this.#classes.set(key, jobClass)
      const tools = toolsKeyOf(requirement)
      this.#byTools.set(tools, (this.#byTools.get(tools) ?? new Set<JobClass>()).add(jobClass))
      this.packingPolicy.see(requirement.cpusMin, this.#context.eventTime.nowMs)
      this.classesMade += 1
    }
    const item: QueueItem = {
      job,
      rank,
      queuePosition,
      estimate,
      emulationSpeed: EMULATION_SPEED,
      jobClass,
      user,
      waitEndMs: Number.POSITIVE_INFINITY,
      heldSinceMs: before?.heldSinceMs,
      farSinceMs: before?.farSinceMs,
      postponedUntilMs: before?.postponedUntilMs,
      inputs: undefined,
      heapAt: -1,
    }
    // Store the key rather than the class, so that a job never refers to a deleted class.
    job.queue = jobClass.key
    this.#items.set(job, item)
    this.#fairClocks.joined(queuePosition)
    jobClass.add(item)
    this.#limit(item)
    this.activate(jobClass, 'fresh')
  }

  /** Returns the job's requirement, using its measured memory if the waiters specify none. */
  requirementOf(job: Job): Requirement {
    return this.#requirementOf(job, requirementOf(job.waiters), this.estimateOf(job).memoryBytes)
  }

  #requirementOf(job: Job, asked: Requirement, learntBytes: number): Requirement {
    const wished = this.wishesOf(job.waiters, asked)
    const requirement = this.#deps.builders.withVerifiableSandbox(job, wished)
    if (requirement.memoryBytes > 0 || learntBytes <= 0) return requirement
    const largest = this.#deps.placementIndex.largestMemory(requirement)
    return withMemory(requirement, Math.min(stepOf(learntBytes), largest))
  }

  /** Adds the programs and userland that the rest of the waiters' requests need, if some node has them. */
  wishesOf(waiters: Iterable<Step>, asked = requirementOf(waiters)): Requirement {
    const { placementIndex, userlands } = this.#deps
    const requirement = userlands.narrow(asked, waiters)
    return withPreferredPrograms(requirement, waiters, (wished) => placementIndex.isLikely(wished))
  }

  estimateOf(job: Job): QueueItem['estimate'] {
    const { estimates } = this.#context.state
    for (const { derivation } of job.waiters) {
      const estimate = estimates.of(derivation)
      if (job.slot === undefined) return estimate
      // A slot reserves the memory of one of its jobs. Its duration is unknown.
      return { ...estimate, memoryBytes: estimates.of(job.slot.like.derivation).memoryBytes }
    }
    throw new Error('a job that is queued has a waiter')
  }

  emulationSpeedOf(job: Job): number {
    for (const { derivation } of job.waiters)
      return this.#context.state.estimates.emulationSpeedOf(derivation)
    throw new Error('a job that is queued has a waiter')
  }

  /** Returns the user with the best fair-share score among the job's waiters. */
  userOf(job: Job): string {
    const { shares } = this.#deps
    let user: string | undefined
    for (const { request } of job.waiters) {
      const other = request.wire.user
      if (user === undefined || (other !== user && shares.score(other) < shares.score(user)))
        user = other
    }
    return user ?? ''
  }

  of(job: Job): JobClass | undefined {
    return this.#items.get(job)?.jobClass
  }

  /** Returns the class's next job, falling back to a deferred one. */
  head(jobClass: JobClass): QueueItem | undefined {
    const first = this.first(jobClass)
    if (first !== undefined) return first
    for (const item of jobClass.aside.keys()) return item
    return undefined
  }

  /** Returns the class's next job that is not deferred, dropping stale entries on the way. */
  first(jobClass: JobClass): QueueItem | undefined {
    for (;;) {
      const item = jobClass.first(this.#deps.scores.score, this.#deps.scores.stamp)
      if (item === undefined || isWaiting(item.job)) return item
      this.remove(item.job)
    }
  }

  /** Charges a starting job to its request, so that the user's other requests get a turn. */
  starts({ queuePosition, jobClass, estimate }: QueueItem): void {
    this.#fairClocks.started(queuePosition, estimate.durationMs * jobClass.requirement.cpusMin)
  }

  itemOf(job: Job): QueueItem | undefined {
    return this.#items.get(job)
  }

  remove(job: Job): void {
    const item = this.#items.get(job)
    job.queue = undefined
    if (item === undefined) return
    this.#items.delete(job)
    const { jobClass, queuePosition } = item
    this.#forgetAside(item)
    jobClass.remove(item)
    this.#fairClocks.left(queuePosition)
    if (!jobClass.isEmpty) return
    this.#classes.delete(jobClass.key)
    const tools = toolsKeyOf(jobClass.requirement)
    const alike = this.#byTools.get(tools)
    if (alike?.delete(jobClass) === true && alike.size === 0) this.#byTools.delete(tools)
    this.#active.delete(jobClass)
  }

  /** Whether the node could run any waiting job, given enough free capacity. */
  wants(indexedNode: IndexedNode): boolean {
    for (const jobClass of this.#classes.values()) {
      if (jobClass.isEmpty || jobClass.cut.has(indexedNode.node.peerId)) continue
      const need = requiredResourcesOf(jobClass.requirement)
      if (
        indexedNode.capacity.cpus < need.cpus ||
        indexedNode.capacity.memoryBytes < need.memoryBytes
      )
        continue
      if (this.#deps.placementIndex.fitOf(jobClass.requirement, indexedNode).isNow) return true
    }
    return false
  }

  activate(jobClass: JobClass, state: 'fresh' | 'woken'): void {
    if (jobClass.state !== 'fresh') jobClass.state = state
    this.#active.add(jobClass)
  }

  block(jobClass: JobClass): void {
    jobClass.state = 'blocked'
    this.#active.delete(jobClass)
  }

  setAside(item: QueueItem, why: JobDeferral): void {
    item.jobClass.setAside(item, why)
    this.#asides.set(item, why.untilMs)
  }

  putBack(item: QueueItem): void {
    if (!item.jobClass.aside.has(item)) return
    this.#forgetAside(item)
    item.jobClass.putBack(item)
  }

  #forgetAside(item: QueueItem): void {
    this.#asides.delete(item)
    const why = item.jobClass.aside.get(item)
    if (why !== undefined) this.#deps.forecast.unpromise(why.node, item)
  }

  /** Requeues jobs whose deferral has expired. */
  tick(): void {
    for (const item of this.#asides.takeDue(this.#context.eventTime.nowMs)) {
      this.putBack(item)
      this.activate(item.jobClass, 'fresh')
    }
  }

  /** Makes the next sweeps look at each job once. */
  outdate(): void {
    this.#outdatedCount = this.#items.size
  }

  /** Drops stale entries and repositions the rest, up to SWEPT_MAX outdated jobs per call. */
  sweep(): void {
    const count = Math.min(SWEPT_MAX, this.#outdatedCount, this.#items.size)
    this.#outdatedCount -= count
    for (let left = count; left > 0; left -= 1) {
      this.#swept ??= this.#items.values()
      const { value, done } = this.#swept.next()
      if (done === true) {
        this.#swept = undefined
        continue
      }
      if (!isWaiting(value.job)) this.remove(value.job)
      else this.put(value.job)
    }
  }

  /** Returns the jobs with an expired wait limit, earliest first; they stay queued. O(1) unless a limit may be due. */
  takeOverdue(nowMs: number): Job[] {
    if (nowMs < this.#soonestEndMs) return []
    this.#soonestEndMs = Number.POSITIVE_INFINITY
    const overdue: QueueItem[] = []
    for (const item of this.#items.values())
      if (item.waitEndMs <= nowMs) overdue.push(item)
      else this.#soonestEndMs = Math.min(this.#soonestEndMs, item.waitEndMs)
    return overdue.toSorted((a, b) => a.waitEndMs - b.waitEndMs).map(({ job }) => job)
  }

  /** Recomputes the job's wait deadline from its remaining waiters. */
  waitOn(job: Job): void {
    const item = this.#items.get(job)
    if (item !== undefined) this.#limit(item)
  }

  #limit(item: QueueItem): void {
    item.waitEndMs = waitEndMs(item.job)
    this.#soonestEndMs = Math.min(this.#soonestEndMs, item.waitEndMs)
  }

  clear(): void {
    for (const job of [...this.#items.keys()]) this.remove(job)
  }
}

const isWaiting = ({ phase, waiters }: Job): boolean => phase === 'waiting' && waiters.size > 0

const toolsKeyOf = ({ tools, programs, bindings }: Requirement): string =>
  [
    tools,
    programs,
    ...Array.from(bindings, ([system, bound]) => [system, ...Object.keys(bound.tools)]),
  ].join('\n')

function waitEndMs(job: Job): number {
  let endMs = Number.POSITIVE_INFINITY
  for (const step of job.waiters)
    endMs = Math.min(endMs, waitingSinceOf(step, job) + waitLimitOf(step))
  return endMs
}

export function waitLimitOf({ request }: Step): number {
  return request.wire.waitLimitMs ?? QUEUE_WAIT_MS_DEFAULT
}

const MEMORY_STEP_MIN = 64 * 2 ** 20

/** Rounds memory up to one of four steps per doubling, so that varied measurements produce few classes. */
function stepOf(bytes: number): number {
  if (bytes <= MEMORY_STEP_MIN) return MEMORY_STEP_MIN
  const quarter = 2 ** Math.floor(Math.log2(bytes)) / 4
  return Math.ceil(bytes / quarter) * quarter
}

const namesOf = (what: string, peerIds: ReadonlySet<string>): string =>
  peerIds.size === 0 ? '' : ` ${what} ${[...peerIds].toSorted().join()}`
