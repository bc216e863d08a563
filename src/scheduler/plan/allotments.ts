/**
 * Adjusts each running attempt's CPU count between its job's minimum and maximum.
 *
 * Waiting jobs come first: attempts shrink, largest surplus first, if that lets a waiting job start, and grow only when
 * no waiting job can use the free CPUs. The exception is an attempt with a claim (claims.ts), which takes free CPUs and
 * other attempts' surplus unless a waiting job outranks the claim.
 *
 * No attempt is aborted. Allotments are not journaled; they are resent in every message. The scheduler directly above a
 * machine decides, so only a relay resizes its parent's leases. Jobs queued at ancestors count as waiting.
 */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { compareCpuPrecedence, type CpuHolders, type CpuHolder } from './holders.ts'
import type { Matcher } from './matcher.ts'
import type { RelayDesiredState } from '../tree/relay-desired-state.ts'
import type { RelayTable } from '../tree/relay-table.ts'
import type { CpuContenders, ContendingClass } from './contenders.ts'
import type { CpuClaims } from './claims.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { NodeResourceTracker } from '../nodes/node-resource-tracker.ts'
import { cpuRangeOf } from '../state/cpu-range.ts'
import { freeCapacityOf } from '../match/match.ts'
import { isAttemptLive, type Attempt } from '../state/model.ts'
import type { CpuClaim, NodeEntry, RelayedLease } from '../state/node-entry.ts'
import type { ParentCpuOffers } from './parent-cpu-offers.ts'

/** Minimum interval between resizes of an attempt whose lease has been sent. */
const CHANGE_MS = 1_000
/** How often a node with surplus CPUs is checked against the waiting jobs. */
const RECHECK_MS = 250
/** Backoff after CPUs were freed on a node and no job used them. */
const VAIN_MS = 30_000
/** Maximum number of nodes checked per round; the rest wait for the next event. */
const NODES_PER_ROUND = 32
/** Maximum number of rounds per event. Each round frees CPUs for one more job per node. */
const ROUNDS_MAX = 16
interface Deps {
  readonly holders: CpuHolders
  readonly matcher: Matcher
  readonly relayTable: RelayTable
  readonly relayOrders: RelayDesiredState
  readonly contenders: CpuContenders
  readonly parentOffers: ParentCpuOffers
  readonly claims: CpuClaims
  readonly queues: JobClassQueues
  readonly resourceTracker: NodeResourceTracker
}

export class CpuAllotments {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Nodes on which free CPUs are reserved for a running attempt. */
  readonly #keeping = new Set<NodeEntry>()
  /** The time at which each node is next checked. */
  readonly #due = new Map<NodeEntry, number>()
  /** Nodes with resizable attempts that need no check until a job is waiting. */
  readonly #parked = new Set<NodeEntry>()
  readonly #vainUntilMs = new WeakMap<NodeEntry, number>()
  /** Lower bound on the time at which any node is next checked. */
  #nextMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Yields the nodes whose next free CPUs are reserved for a running attempt. Used by `mesh why`. */
  *keptFor(): Generator<{
    readonly node: NodeEntry
    readonly cpus: number
    readonly attempt: Attempt
    readonly claim: CpuClaim['why'] | undefined
  }> {
    for (const node of this.#keeping) {
      const holder = this.#deps.holders
        .on(node)
        .toSorted(compareCpuPrecedence)
        .find((one) => one.cpus < one.floor)
      if (holder !== undefined && 'job' in holder.of)
        yield { node, cpus: node.keptCpus, attempt: holder.of, claim: holder.claim }
    }
  }

  /** Schedules a check of nodes whose attempts or CPU count have changed. */
  catchUp(): void {
    const { holders } = this.#context.marks
    for (let node = holders.take(); node !== undefined; node = holders.take())
      this.#nodeChanged(node)
  }

  #nodeChanged(node: NodeEntry): void {
    this.#parked.delete(node)
    if (this.#deps.holders.areOn(node)) this.#setDue(node, this.#context.eventTime.nowMs)
    else {
      this.#due.delete(node)
      this.#keep(node, 0)
    }
  }

  /** Assumes that a recovered attempt has its minimum CPUs until its node reports the actual count. */
  resetAfterRestart(attempt: Attempt): void {
    attempt.allotted = Math.min(attempt.cpus, cpuRangeOf(attempt.job).min)
  }

  /** When `plan` must next run if no event arrives; infinity for never. */
  get nextDeadlineMs(): number {
    return this.#context.marks.holders.size > 0 ? this.#context.eventTime.nowMs : this.#nextMs
  }

  /** Runs after the matcher: shrinks attempts so that more jobs can start, then distributes the remaining CPUs. */
  plan(): void {
    if (this.#parked.size > 0 && this.#deps.contenders.exist) {
      for (const node of this.#parked) this.#setDue(node, this.#context.eventTime.nowMs)
      this.#parked.clear()
    }
    const seen = new Set<NodeEntry>()
    for (let round = 0; round < ROUNDS_MAX; round += 1) {
      const made = new Map<NodeEntry, number>()
      let isFreed = false
      for (const node of this.#take()) {
        seen.add(node)
        const keptBefore = node.keptCpus
        this.#serveClaims(node)
        isFreed ||= node.keptCpus < keptBefore
        if (this.#makeRoom(node)) made.set(node, freeCapacityOf(node).cpus)
      }
      if (made.size === 0 && !isFreed) break
      this.#deps.matcher.plan()
      for (const [node, freeCpus] of made) {
        // No job took the freed CPUs (it is held for another node, they are reserved, or an ancestor placed it
        // elsewhere). Back off, since shrinking again would only slow the running attempts.
        if (freeCapacityOf(node).cpus >= freeCpus && freeCpus > 0)
          this.#vainUntilMs.set(node, this.#context.eventTime.nowMs + VAIN_MS)
        this.#setDue(node, this.#context.eventTime.nowMs)
      }
    }
    this.catchUp()
    for (const node of seen) this.#settle(node)
  }

  /** Returns the CPU counts to send to the node for its resizable attempts. */
  of(node: NodeEntry): { readonly attempt: string; readonly cpus: number }[] {
    if (node.bundle !== undefined) return []
    const allotments: { attempt: string; cpus: number }[] = []
    for (const attempt of node.attempts) {
      // Include unconfirmed attempts: the node may already have the lease, and would ignore a resent one.
      if (!wasTold(attempt)) continue
      const { min, max } = cpuRangeOf(attempt.job)
      // An ended attempt runs until its node is notified, and the CPUs that it gave up may be in use by another.
      if (!isAttemptLive(attempt) || max > min || attempt.allotted !== attempt.cpus)
        allotments.push({ attempt: attempt.id, cpus: Math.max(1, attempt.allotted) })
    }
    return allotments
  }

  /** Returns the attempts in a relay's subtree that have CPU priority, with their CPU counts, to send to the relay. */
  claimsBelow(node: NodeEntry): { attempt: string; cpus: number; why: CpuClaim['why'] }[] {
    if (node.bundle === undefined) return []
    const claims = this.#deps.relayOrders.claimsFor(node)
    for (const attempt of node.attempts) {
      if (!isAttemptLive(attempt)) continue
      const claim = this.#deps.claims.claimBelow(attempt, node)
      if (claim !== undefined) claims.push({ attempt: attempt.id, ...claim })
    }
    return claims
  }

  #setDue(node: NodeEntry, atMs: number): void {
    this.#due.set(node, atMs)
    this.#nextMs = Math.min(this.#nextMs, atMs)
  }

  /** Dequeues the nodes that are due for a check. */
  #take(): NodeEntry[] {
    this.catchUp()
    const { nowMs } = this.#context.eventTime
    if (nowMs < this.#nextMs) return []
    const taken: NodeEntry[] = []
    let nextMs = Number.POSITIVE_INFINITY
    for (const [node, atMs] of this.#due)
      if (atMs <= nowMs && taken.length < NODES_PER_ROUND) taken.push(node)
      else nextMs = Math.min(nextMs, atMs)
    for (const node of taken) this.#due.delete(node)
    this.#nextMs = nextMs
    return taken
  }

  /** Distributes the node's remaining CPUs and schedules its next check. */
  #settle(node: NodeEntry): void {
    const { nowMs } = this.#context.eventTime
    this.#serveClaims(node)
    this.#grow(node)
    const holders = this.#deps.holders.on(node)
    if (holders.length === 0) {
      this.#due.delete(node)
      this.#keep(node, 0)
      return
    }
    let againMs = Number.POSITIVE_INFINITY
    for (const holder of holders) {
      const readyMs = this.#readyAtMs(holder)
      if (readyMs > nowMs) againMs = Math.min(againMs, readyMs)
    }
    if (this.#deps.contenders.exist) againMs = Math.min(againMs, nowMs + RECHECK_MS)
    if (Number.isFinite(againMs)) {
      this.#setDue(node, againMs)
      return
    }
    this.#due.delete(node)
    this.#parked.add(node)
  }

  /** Returns the earliest time at which the attempt may be resized; 0 if its lease has not been sent. */
  #readyAtMs({ of: holder }: CpuHolder): number {
    if ('allotted' in holder && !wasTold(holder)) return 0
    return holder.allottedAtMs + CHANGE_MS
  }

  #ready(node: NodeEntry): CpuHolder[] {
    return this.#deps.holders
      .on(node)
      .filter((holder) => this.#readyAtMs(holder) <= this.#context.eventTime.nowMs)
  }

  /** Gives attempts with CPU priority the free CPUs, plus the surplus of attempts that must yield to them. */
  #serveClaims(node: NodeEntry): void {
    if (!node.connected || node.ackSeq === 0) return
    const { nowMs } = this.#context.eventTime
    // Shrink attempts whose maximum was lowered.
    for (const holder of this.#deps.holders.on(node))
      if (holder.cpus > holder.max && this.#readyAtMs(holder) <= nowMs)
        this.#set(node, holder.of, holder.max)
    // No attempt is shrunk below its guaranteed CPU count, so this list cannot grow during the loop.
    const short = this.#deps.holders.on(node).filter(({ cpus, floor }) => cpus < floor)
    for (const { of: taker } of short.toSorted(compareCpuPrecedence)) {
      // Reload, since the previous iteration may have changed the allotments.
      const holders = this.#deps.holders.on(node)
      const holder = holders.find((one) => one.of === taker)
      if (holder === undefined || holder.cpus >= holder.floor) continue
      if (this.#readyAtMs(holder) > nowMs) continue
      const wanted = holder.floor - holder.cpus
      const free = this.#deps.contenders.dispute(node, holder)
        ? 0
        : Math.max(0, freeCapacityOf(node).cpus)
      const givers = holders.filter(
        (giver) =>
          giver !== holder && this.#givesTo(giver, holder) && this.#readyAtMs(giver) <= nowMs,
      )
      const surplus = givers.reduce((sum, giver) => sum + Math.max(0, giver.cpus - giver.floor), 0)
      const given = Math.min(wanted, free + surplus)
      if (given <= 0) continue
      if (given > free) this.#shrink(node, givers, given - free, (giver) => giver.floor)
      this.#set(node, taker, holder.cpus + given)
    }
    this.#keepFor(node)
  }

  /** Reserves the next free CPUs for attempts that have fewer than they claim. */
  #keepFor(node: NodeEntry): void {
    let kept = 0
    for (const holder of this.#deps.holders.on(node))
      if (holder.cpus < holder.floor && !this.#deps.contenders.dispute(node, holder))
        kept += holder.floor - holder.cpus
    this.#keep(node, kept)
  }

  #keep(node: NodeEntry, cpus: number): void {
    if (node.keptCpus === cpus) return
    node.keptCpus = cpus
    if (cpus === 0) this.#keeping.delete(node)
    else this.#keeping.add(node)
    this.#context.marks.room.add(node)
  }

  /** Whether `giver` must yield its surplus CPUs to the other attempt, which has priority for CPUs. */
  #givesTo(giver: CpuHolder, { claim, big }: CpuHolder): boolean {
    if (giver.claim === 'person') return false
    if (claim === 'person') return true
    if (giver.claim !== undefined) return false
    if (big === undefined) return true
    if (!('job' in giver.of)) return false
    return this.#deps.claims.mayPass(big.user, this.#deps.queues.userOf(giver.of.job))
  }

  /** Returns how many CPUs the attempt can give up for the waiting class. */
  #surplus(holder: CpuHolder, waits: ContendingClass): number {
    const least = this.#deps.contenders.standsBack(waits, holder) ? holder.floor : holder.min
    return Math.max(0, holder.cpus - least)
  }

  /** Shrinks the node's attempts until the smallest waiting job fits, or until the node is no longer overcommitted. */
  #makeRoom(node: NodeEntry): boolean {
    if (!node.connected || node.ackSeq === 0) return false
    const givers = this.#ready(node).filter(({ cpus, min }) => cpus > min)
    if (givers.length === 0) return false
    const { cpus } = freeCapacityOf(node)
    if (cpus < 0) {
      const most = givers.reduce((sum, giver) => sum + giver.cpus - giver.min, 0)
      this.#shrink(node, givers, Math.min(-cpus, most), ({ min }) => min)
      return false
    }
    if ((this.#vainUntilMs.get(node) ?? 0) > this.#context.eventTime.nowMs) return false
    let least: ContendingClass | undefined
    for (const waits of this.#deps.contenders.lackingCpus(node)) {
      if (waits.requirement.cpusMin >= (least?.requirement.cpusMin ?? Number.POSITIVE_INFINITY))
        continue
      const surplus = givers.reduce((sum, giver) => sum + this.#surplus(giver, waits), 0)
      if (waits.requirement.cpusMin - cpus <= surplus) least = waits
    }
    if (least === undefined) return false
    const waits = least
    this.#shrink(node, givers, waits.requirement.cpusMin - cpus, (giver) =>
      this.#deps.contenders.standsBack(waits, giver) ? giver.floor : giver.min,
    )
    if (least.isAbove) this.#deps.parentOffers.made(least.requirement)
    return !least.isAbove
  }

  /** Takes `cpus` CPUs from attempts, each down to `leastOf`: those without priority first, then by largest surplus. */
  #shrink(
    node: NodeEntry,
    givers: readonly CpuHolder[],
    cpus: number,
    leastOf: (giver: CpuHolder) => number,
  ): void {
    let left = cpus
    const surplusOf = (giver: CpuHolder): number => Math.max(0, giver.cpus - leastOf(giver))
    for (const giver of givers.toSorted(
      (a, b) => compareCpuPrecedence(b, a) || surplusOf(b) - surplusOf(a),
    )) {
      if (left <= 0) return
      const given = Math.min(left, surplusOf(giver))
      left -= given
      this.#set(node, giver.of, giver.cpus - given)
    }
  }

  /** Distributes spare CPUs evenly, starting with the attempts that have the fewest. */
  #grow(node: NodeEntry): void {
    if (!node.connected || node.ackSeq === 0 || freeCapacityOf(node).cpus <= 0) return
    const takers = this.#ready(node)
      .filter(({ cpus, max }) => cpus < max)
      .toSorted((a, b) => a.cpus - b.cpus)
    if (takers.length === 0) return
    for (const waits of this.#deps.contenders.lackingCpus(node))
      if (!takers.every((taker) => this.#deps.contenders.standsBack(waits, taker))) return
    const levels = takers.map(({ cpus }) => cpus)
    const spare =
      freeCapacityOf(node).cpus - Math.max(this.#deps.parentOffers.keptOn(node), node.keptCpus)
    for (let left = spare; left > 0; left -= 1) {
      const lowest = lowestOf(takers, levels)
      if (lowest === undefined) break
      levels[lowest] = (levels[lowest] ?? 0) + 1
    }
    for (const [at, { of: holder }] of takers.entries()) this.#set(node, holder, levels[at] ?? 0)
  }

  #set(node: NodeEntry, holder: Attempt | RelayedLease, cpus: number): void {
    if ('allotted' in holder) {
      this.#deps.resourceTracker.allot(node, holder, cpus)
      return
    }
    holder.allottedAtMs = this.#context.eventTime.nowMs
    this.#deps.relayTable.allot(holder, cpus)
  }
}

const wasTold = ({ confirmed, sentSeq }: Attempt): boolean => confirmed || sentSeq > 0

/** Returns the index of the attempt with the fewest CPUs among those below their maximum. */
function lowestOf(takers: readonly CpuHolder[], levels: readonly number[]): number | undefined {
  let lowest: number | undefined
  for (const [at, { max }] of takers.entries()) {
    const level = levels[at] ?? 0
    if (level < max && (lowest === undefined || level < (levels[lowest] ?? 0))) lowest = at
  }
  return lowest
}
