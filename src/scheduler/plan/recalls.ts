/**
 * Recalls slots for waiting jobs that would be granted first if the slot's CPUs were free. An ordinary job gives its CPUs
 * back when it ends; a busy slot would keep them for a whole build.
 */
import { acceptsLeases, requiredResourcesOf } from '../nodes/kinds.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import { fitsCapacity } from '../queue/forecast.ts'
import { compareQueueItems, type QueueItem } from '../queue/classes.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { FairShareScoreCache } from '../queue/scores.ts'
import type { FairShares } from '../queue/shares.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { isAttemptLive, unfinishedStepsOf, type Attempt, type Request } from '../state/model.ts'
import type { SlotDemand, Sessions } from '../work/sessions.ts'
import type { SlotProvisioner } from '../work/slot-provisioner.ts'
import type { Reservations } from './reservations.ts'
import { freeCapacityOf } from '../match/match.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** Every slot is taken back at this age, so that its CPU time is charged to its user and new policies apply. */
const SLOT_MS_MAX = 60_000
const ROUND_MS = 250
/** Throttle: the pause after a round is at least 1 ms per this many slot/job comparisons. */
const COMPARISONS_PER_MS = 25
/** A new slot is left alone for this long, so that its client can start a job. */
const FRESH_MS = 500
/** Time slice for builds of equal priority and fair share, when there are too few CPUs to run them all. */
const TURN_MS = 2_000
/** Minimum age at which a slot is taken back for a job larger than the slot, so that the job can reserve a node. */
const LARGER_MS = 10_000
/** A recalled slot is expected to end within this time. After that another one is recalled. */
const PROMISE_MS = 3_000

/** The waiting jobs in one class that belong to the same request, or are slots for the same group of direct jobs. */
interface Contender {
  readonly party: SlotDemand | Request
  first: QueueItem
  count: number
}

interface Promised {
  readonly slot: Attempt
  readonly from: string
  readonly to: Contender
  readonly untilMs: number
}

interface Deps {
  readonly sessions: Sessions
  readonly slotSupply: SlotProvisioner
  readonly queues: JobClassQueues
  readonly shares: FairShares
  readonly scores: FairShareScoreCache
  readonly placementIndex: NodePlacementIndex
  readonly reservations: Reservations
}

export class SlotRecalls {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  #promised: Promised[] = []
  #nextMs = 0
  #comparisonCount = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    return this.#deps.sessions.demandOf.size === 0 ? Number.POSITIVE_INFINITY : this.#nextMs
  }

  /** Takes slots back from clients if a check is due, and returns whether one was. Call after all possible grants. */
  plan(): boolean {
    const { nowMs } = this.#context.eventTime
    if (nowMs < this.nextDeadlineMs) return false
    const { sessions, slotSupply, reservations } = this.#deps
    const holders = [...sessions.demands().filter(({ serving }) => serving.size > 0)]
    for (const { serving } of holders)
      for (const [slot, grantedMs] of serving) {
        if (nowMs - grantedMs < SLOT_MS_MAX) break
        slotSupply.recall(slot)
      }
    for (const node of this.#context.nodes.values())
      if (reservations.has(node) || node.state === 'quarantined' || node.state === 'full')
        for (const slot of node.attempts) slotSupply.recall(slot)
    this.#promised = this.#promised.filter(
      ({ slot, untilMs }) => isAttemptLive(slot) && nowMs < untilMs,
    )
    this.#comparisonCount = 0
    if (holders.length > 0) this.#share(holders)
    this.#nextMs = nowMs + Math.max(ROUND_MS, this.#comparisonCount / COMPARISONS_PER_MS)
    return true
  }

  /** Takes slots back to restore fair shares. A slot already asked to end counts for the user who will get its CPUs. */
  #share(holders: readonly SlotDemand[]): void {
    const { scores } = this.#deps
    for (const promised of this.#promised) this.#suppose(promised, 1)
    scores.forget()
    const scoreOf = ({ request }: SlotDemand): number => scores.score(request.wire.user)
    const richestFirst = holders.toSorted((a, b) => scoreOf(b) - scoreOf(a))
    const pending = Map.groupBy(this.#promised, ({ to }) => to.party)
    for (const contender of this.#contenders()) {
      const { party, first } = contender
      const others = richestFirst.filter(
        (holder) => holder !== party && scoreOf(holder) >= scores.score(first.user),
      )
      if (others.length > 0)
        this.#serve(contender, new Set(others), pending.get(party)?.length ?? 0)
    }
    for (const promised of this.#promised) this.#suppose(promised, -1)
    scores.forget()
  }

  #suppose({ slot, from, to }: Promised, sign: 1 | -1): void {
    this.#deps.shares.suppose(from, -sign * slot.cpus)
    this.#deps.shares.suppose(to.first.user, sign * slot.cpus)
  }

  /** Groups the waiting jobs by class and by client or request, in grant order. O(waiting jobs). */
  #contenders(): Contender[] {
    const { queues, sessions, scores } = this.#deps
    const all: Contender[] = []
    this.#comparisonCount += queues.jobCount
    for (const jobClass of queues.all) {
      const byParty = new Map<Contender['party'], Contender>()
      for (const item of jobClass.all()) {
        if (item.job.phase !== 'waiting' || jobClass.aside.has(item)) continue
        const party = sessions.demandOf.get(item.job) ?? item.queuePosition.turn.request
        const contender = byParty.get(party) ?? { party, first: item, count: 0 }
        if (item.queuePosition.level > contender.first.queuePosition.level) contender.first = item
        contender.count += 1
        byParty.set(party, contender)
      }
      all.push(...byParty.values())
    }
    return all.toSorted((a, b) => compareQueueItems(a.first, b.first, scores.score))
  }

  /** Recalls one slot from each slot holder in turn, for as long as the waiting jobs in `to` outrank that holder. */
  #serve(to: Contender, holders: Set<SlotDemand>, pendingCount: number): void {
    const { first, party } = to
    const ownCpus = cpusOf(party)
    for (let count = pendingCount; holders.size > 0;)
      for (const holder of holders) {
        if (count >= to.count) return
        const slot = this.#slotFor(first, holder)
        if (
          slot === undefined ||
          !this.#goesFirst(first, ownCpus + count * slot.cpus, holder, slot)
        ) {
          holders.delete(holder)
          continue
        }
        const untilMs = this.#context.eventTime.nowMs + PROMISE_MS
        const promised = { slot, from: holder.request.wire.user, to, untilMs }
        this.#deps.slotSupply.recall(slot)
        this.#promised.push(promised)
        this.#suppose(promised, 1)
        count += 1
      }
  }

  /** Returns the client's oldest slot on a node that could run the waiting job. */
  #slotFor({ jobClass }: QueueItem, { serving }: SlotDemand): Attempt | undefined {
    const { placementIndex } = this.#deps
    for (const [slot, grantedMs] of serving) {
      this.#comparisonCount += 1
      const heldMs = this.#context.eventTime.nowMs - grantedMs
      if (heldMs < FRESH_MS) return undefined
      const indexedNode = placementIndex.seatOfPeer(slot.node.peerId)
      if (
        indexedNode === undefined ||
        !acceptsLeases(indexedNode.node) ||
        jobClass.cut.has(slot.node.peerId)
      )
        continue
      if (!fitsCapacity(indexedNode.capacity, requiredResourcesOf(jobClass.requirement))) continue
      if (heldMs < LARGER_MS && !makesRoom(slot, indexedNode.node, jobClass)) continue
      if (placementIndex.fitOf(jobClass.requirement, indexedNode).isNow) return slot
    }
    return undefined
  }

  /** Whether the waiting job outranks the slot's client. A one-slot gap counts only if the waiting side has no CPUs. */
  #goesFirst(
    { user, queuePosition, job }: QueueItem,
    ownCpus: number,
    holder: SlotDemand,
    slot: Attempt,
  ): boolean {
    const { shares } = this.#deps
    const { request, serving } = holder
    const heldMs = this.#context.eventTime.nowMs - (serving.get(slot) ?? 0)
    const cpus = slot.cpus + (ownCpus === 0 && heldMs >= TURN_MS ? 0 : 0.5)
    if (user === request.wire.user) {
      const lead = queuePosition.level - (request.boost ?? request.wire.priority)
      if (lead !== 0) return lead > 0
      if (queuePosition.turn.request === request && job.slot === undefined) return true
      return ownCpus <= cpusOf(holder) - cpus
    }
    // Add the slot's usage so far, which is otherwise charged only when the slot ends.
    const change = (slot.cpus * heldMs) / this.#context.state.usage.halfLifeMs - cpus
    shares.suppose(request.wire.user, change)
    const isFirst = shares.score(user) < shares.score(request.wire.user)
    shares.suppose(request.wire.user, -change)
    return isFirst
  }
}

function makesRoom(
  slot: Attempt,
  node: NodeEntry,
  { requirement }: QueueItem['jobClass'],
): boolean {
  if (node.bundle !== undefined) return slot.cpus >= requirement.cpusMin
  const { cpus, memoryBytes } = freeCapacityOf(node)
  return (
    cpus + slot.cpus >= requirement.cpusMin &&
    memoryBytes + slot.memoryBytes >= requirement.memoryBytes
  )
}

function cpusOf(party: Contender['party']): number {
  if ('serving' in party) return party.serving.size * party.derivation.needs.cpus.min
  let cpus = 0
  for (const { job, derivation } of unfinishedStepsOf(party))
    if (job?.phase === 'leased') cpus += derivation.needs.cpus.min
  return cpus
}
