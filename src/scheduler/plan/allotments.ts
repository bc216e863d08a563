/**
 * How many processors each running attempt has, between the minimum and the maximum of its job.
 *
 * Waiting jobs come first: a running attempt gives up what it has beyond its minimum when a waiting job could start
 * with that; the attempt with the largest surplus gives first. Attempts get more when no waiting job could use the free
 * processors.
 *
 * An attempt with a claim (claims.ts) comes before waiting jobs. It takes processors that become free on its machine,
 * and the surplus of other attempts there, unless a waiting job does not stand back for it.
 *
 * No attempt is ended for another. The numbers are volatile: a node is told them again with every message. The
 * scheduler that sees a machine decides, so it changes a lease of its parent only if it speaks for a subtree. Jobs that
 * wait above count as waiting here.
 */
import type { Ledger } from '../state/ledger.ts'
import { byClaim, type Holders, type Holder } from './holders.ts'
import type { Matcher } from './matcher.ts'
import type { RelayOrders } from '../tree/relay-orders.ts'
import type { RelayTable } from '../tree/relay-table.ts'
import type { Contenders, Waits } from './contenders.ts'
import type { Claims } from './claims.ts'
import type { Queues } from '../queue/queue.ts'
import type { Occupancy } from '../nodes/occupancy.ts'
import { cpuRangeOf } from '../state/cpu-range.ts'
import { freeOf } from '../match/match.ts'
import { isLive, type Attempt } from '../state/model.ts'
import type { Claim, NodeEntry, Relayed } from '../state/node-entry.ts'
import type { RoomAbove } from './room-above.ts'

/** Between two changes of one holder that its node was told of. */
const CHANGE_MS = 1_000
/** A node that has something to give is held against what waits this often. */
const RECHECK_MS = 250
/** After a node made room that no job took, it makes none for this long. */
const VAIN_MS = 30_000
/** Nodes that are looked at in one round; the others have their turn with the next event. */
const NODES_PER_ROUND = 32
/** How often in one event room is made for one more job each. */
const ROUNDS_MAX = 16
interface Parts {
  readonly holders: Holders
  readonly matcher: Matcher
  readonly relayTable: RelayTable
  readonly relayOrders: RelayOrders
  readonly contenders: Contenders
  readonly roomAbove: RoomAbove
  readonly claims: Claims
  readonly queues: Queues
  readonly occupancy: Occupancy
}

export class Allotments {
  readonly #ledger: Ledger
  readonly #parts: Parts
  /** Nodes that have `keptCpus`. */
  readonly #keeping = new Set<NodeEntry>()
  /** Nodes to look at, and when. */
  readonly #due = new Map<NodeEntry, number>()
  /** Nodes with holders that could give something once something waits. */
  readonly #parked = new Set<NodeEntry>()
  readonly #vainUntilMs = new WeakMap<NodeEntry, number>()
  /** No node is due before. */
  #nextMs = Number.POSITIVE_INFINITY

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** Nodes whose next free processors go to an attempt that runs there, with the reason, for `mesh why`. */
  *keptFor(): Generator<{
    readonly node: NodeEntry
    readonly cpus: number
    readonly attempt: Attempt
    readonly claim: Claim['why'] | undefined
  }> {
    for (const node of this.#keeping) {
      const holder = this.#parts.holders
        .on(node)
        .toSorted(byClaim)
        .find((one) => one.cpus < one.floor)
      if (holder !== undefined && 'job' in holder.of)
        yield { node, cpus: node.keptCpus, attempt: holder.of, claim: holder.claim }
    }
  }

  /** Looks at nodes on which something began or ended, or that have another number of processors. */
  catchUp(): void {
    const { holders } = this.#ledger.marks
    for (let node = holders.take(); node !== undefined; node = holders.take())
      this.#nodeChanged(node)
  }

  #nodeChanged(node: NodeEntry): void {
    this.#parked.delete(node)
    if (this.#parts.holders.areOn(node)) this.#setDue(node, this.#ledger.moment.nowMs)
    else {
      this.#due.delete(node)
      this.#keep(node, 0)
    }
  }

  /** The owner was restarted: until its node says how many the attempt has, it counts as having its least. */
  resetAfterRestart(attempt: Attempt): void {
    attempt.allotted = Math.min(attempt.cpus, cpuRangeOf(attempt.job).min)
  }

  /** When there may be something to do without anything else happening; infinity for never. */
  get nextDeadlineMs(): number {
    return this.#ledger.marks.holders.size > 0 ? this.#ledger.moment.nowMs : this.#nextMs
  }

  /** After what can be granted is granted: makes room for what waits, has that granted, and gives away what is left. */
  plan(): void {
    if (this.#parked.size > 0 && this.#parts.contenders.exist) {
      for (const node of this.#parked) this.#setDue(node, this.#ledger.moment.nowMs)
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
        if (this.#makeRoom(node)) made.set(node, freeOf(node).cpus)
      }
      if (made.size === 0 && !isFreed) break
      this.#parts.matcher.plan()
      for (const [node, freeCpus] of made) {
        // The job is held for another node, the room is reserved, or the nodes above placed their job elsewhere. Making
        // room again would only slow down what runs.
        if (freeOf(node).cpus >= freeCpus && freeCpus > 0)
          this.#vainUntilMs.set(node, this.#ledger.moment.nowMs + VAIN_MS)
        this.#setDue(node, this.#ledger.moment.nowMs)
      }
    }
    this.catchUp()
    for (const node of seen) this.#settle(node)
  }

  /** Processors that attempts which the node was told of should use, where their jobs leave that open. */
  of(node: NodeEntry): { readonly attempt: string; readonly cpus: number }[] {
    if (node.bundle !== undefined) return []
    const allotments: { attempt: string; cpus: number }[] = []
    for (const attempt of node.attempts) {
      // The node may know the attempt without having said so: then repeating the lease changes nothing.
      if (!wasTold(attempt)) continue
      const { min, max } = cpuRangeOf(attempt.job)
      // An attempt that has ended here runs until its node hears of that: processors that it gave up before may already
      // belong to another attempt.
      if (!isLive(attempt) || max > min || attempt.allotted !== attempt.cpus)
        allotments.push({ attempt: attempt.id, cpus: Math.max(1, attempt.allotted) })
    }
    return allotments
  }

  /** Claims of attempts below the node, as the node is told them. */
  claimsBelow(node: NodeEntry): { attempt: string; cpus: number; why: Claim['why'] }[] {
    if (node.bundle === undefined) return []
    const claims = this.#parts.relayOrders.claimsFor(node)
    for (const attempt of node.attempts) {
      if (!isLive(attempt)) continue
      const claim = this.#parts.claims.claimBelow(attempt, node)
      if (claim !== undefined) claims.push({ attempt: attempt.id, ...claim })
    }
    return claims
  }

  #setDue(node: NodeEntry, atMs: number): void {
    this.#due.set(node, atMs)
    this.#nextMs = Math.min(this.#nextMs, atMs)
  }

  /** Takes the nodes that are due. */
  #take(): NodeEntry[] {
    this.catchUp()
    const { nowMs } = this.#ledger.moment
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

  /** Gives away what is left on the node, and says when it is to be looked at again. */
  #settle(node: NodeEntry): void {
    const { nowMs } = this.#ledger.moment
    this.#serveClaims(node)
    this.#grow(node)
    const holders = this.#parts.holders.on(node)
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
    if (this.#parts.contenders.exist) againMs = Math.min(againMs, nowMs + RECHECK_MS)
    if (Number.isFinite(againMs)) {
      this.#setDue(node, againMs)
      return
    }
    this.#due.delete(node)
    this.#parked.add(node)
  }

  /**
   * From when on the holder may have another number. An attempt that its node has not been told of may have one at any
   * time.
   */
  #readyAtMs({ of: holder }: Holder): number {
    if ('allotted' in holder && !wasTold(holder)) return 0
    return holder.allottedAtMs + CHANGE_MS
  }

  #ready(node: NodeEntry): Holder[] {
    return this.#parts.holders
      .on(node)
      .filter((holder) => this.#readyAtMs(holder) <= this.#ledger.moment.nowMs)
  }

  /** Holders with a claim get the free processors, and the surplus of holders that stand back for them. */
  #serveClaims(node: NodeEntry): void {
    if (!node.connected || node.ackSeq === 0) return
    const { nowMs } = this.#ledger.moment
    // The maximum of the job has become lower.
    for (const holder of this.#parts.holders.on(node))
      if (holder.cpus > holder.max && this.#readyAtMs(holder) <= nowMs)
        this.#set(node, holder.of, holder.max)
    // A giver never goes below its floor, so this list stays complete.
    const short = this.#parts.holders.on(node).filter(({ cpus, floor }) => cpus < floor)
    for (const { of: taker } of short.toSorted(byClaim)) {
      // Each round as things are after the one before.
      const holders = this.#parts.holders.on(node)
      const holder = holders.find((one) => one.of === taker)
      if (holder === undefined || holder.cpus >= holder.floor) continue
      if (this.#readyAtMs(holder) > nowMs) continue
      const wanted = holder.floor - holder.cpus
      const free = this.#parts.contenders.dispute(node, holder) ? 0 : Math.max(0, freeOf(node).cpus)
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

  /** Keeps processors that become free for holders that have less than they claim. */
  #keepFor(node: NodeEntry): void {
    let kept = 0
    for (const holder of this.#parts.holders.on(node))
      if (holder.cpus < holder.floor && !this.#parts.contenders.dispute(node, holder))
        kept += holder.floor - holder.cpus
    this.#keep(node, kept)
  }

  #keep(node: NodeEntry, cpus: number): void {
    if (node.keptCpus === cpus) return
    node.keptCpus = cpus
    if (cpus === 0) this.#keeping.delete(node)
    else this.#keeping.add(node)
    this.#ledger.marks.room.add(node)
  }

  /** Whether a running job gives up what it has beyond its least for the one with the claim. */
  #givesTo(giver: Holder, { claim, big }: Holder): boolean {
    if (giver.claim === 'person') return false
    if (claim === 'person') return true
    if (giver.claim !== undefined) return false
    if (big === undefined) return true
    if (!('job' in giver.of)) return false
    return this.#parts.claims.mayPass(big.user, this.#parts.queues.userOf(giver.of.job))
  }

  /** Processors that the holder can give to the waiting class. */
  #surplus(holder: Holder, waits: Waits): number {
    const least = this.#parts.contenders.standsBack(waits, holder) ? holder.floor : holder.min
    return Math.max(0, holder.cpus - least)
  }

  /** Takes from holders of the node what the job that needs least lacks to start there, or what the node no longer has. */
  #makeRoom(node: NodeEntry): boolean {
    if (!node.connected || node.ackSeq === 0) return false
    const givers = this.#ready(node).filter(({ cpus, min }) => cpus > min)
    if (givers.length === 0) return false
    const { cpus } = freeOf(node)
    if (cpus < 0) {
      const most = givers.reduce((sum, giver) => sum + giver.cpus - giver.min, 0)
      this.#shrink(node, givers, Math.min(-cpus, most), ({ min }) => min)
      return false
    }
    if ((this.#vainUntilMs.get(node) ?? 0) > this.#ledger.moment.nowMs) return false
    let least: Waits | undefined
    for (const waits of this.#parts.contenders.lackingCpus(node)) {
      if (waits.requirement.cpusMin >= (least?.requirement.cpusMin ?? Number.POSITIVE_INFINITY))
        continue
      const surplus = givers.reduce((sum, giver) => sum + this.#surplus(giver, waits), 0)
      if (waits.requirement.cpusMin - cpus <= surplus) least = waits
    }
    if (least === undefined) return false
    const waits = least
    this.#shrink(node, givers, waits.requirement.cpusMin - cpus, (giver) =>
      this.#parts.contenders.standsBack(waits, giver) ? giver.floor : giver.min,
    )
    if (least.isAbove) this.#parts.roomAbove.made(least.requirement)
    return !least.isAbove
  }

  /**
   * Takes processors from the givers, each down to `leastOf`: givers without a claim first, then those with the largest
   * surplus.
   */
  #shrink(
    node: NodeEntry,
    givers: readonly Holder[],
    cpus: number,
    leastOf: (giver: Holder) => number,
  ): void {
    let left = cpus
    const surplusOf = (giver: Holder): number => Math.max(0, giver.cpus - leastOf(giver))
    for (const giver of givers.toSorted((a, b) => byClaim(b, a) || surplusOf(b) - surplusOf(a))) {
      if (left <= 0) return
      const given = Math.min(left, surplusOf(giver))
      left -= given
      this.#set(node, giver.of, giver.cpus - given)
    }
  }

  /** The holders with the fewest get more first, so that equal ones end up equal. */
  #grow(node: NodeEntry): void {
    if (!node.connected || node.ackSeq === 0 || freeOf(node).cpus <= 0) return
    const takers = this.#ready(node)
      .filter(({ cpus, max }) => cpus < max)
      .toSorted((a, b) => a.cpus - b.cpus)
    if (takers.length === 0) return
    for (const waits of this.#parts.contenders.lackingCpus(node))
      if (!takers.every((taker) => this.#parts.contenders.standsBack(waits, taker))) return
    const levels = takers.map(({ cpus }) => cpus)
    const spare = freeOf(node).cpus - Math.max(this.#parts.roomAbove.keptOn(node), node.keptCpus)
    for (let left = spare; left > 0; left -= 1) {
      const lowest = lowestOf(takers, levels)
      if (lowest === undefined) break
      levels[lowest] = (levels[lowest] ?? 0) + 1
    }
    for (const [at, { of: holder }] of takers.entries()) this.#set(node, holder, levels[at] ?? 0)
  }

  #set(node: NodeEntry, holder: Attempt | Relayed, cpus: number): void {
    if ('allotted' in holder) {
      this.#parts.occupancy.allot(node, holder, cpus)
      return
    }
    holder.allottedAtMs = this.#ledger.moment.nowMs
    this.#parts.relayTable.allot(holder, cpus)
  }
}

const wasTold = ({ confirmed, sentSeq }: Attempt): boolean => confirmed || sentSeq > 0

/** Index of the taker with the fewest processors among those below their maximum. */
function lowestOf(takers: readonly Holder[], levels: readonly number[]): number | undefined {
  let lowest: number | undefined
  for (const [at, { max }] of takers.entries()) {
    const level = levels[at] ?? 0
    if (level < max && (lowest === undefined || level < (levels[lowest] ?? 0))) lowest = at
  }
  return lowest
}
