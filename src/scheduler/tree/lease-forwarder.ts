/**
 * Forwards the parent's leases to the local worker, a child or a subtree.
 *
 * A lease keeps its attempt id on the way down. Its outcome goes up unchanged, and the parent's acknowledgement comes
 * back down. Nothing is journaled here: after a restart, this node or its replacement learns all leases from the
 * children. Relays never retry; a lease that fails or cannot be placed is returned to the coordinator.
 */
import {
  LEASE_MS,
  LEASE_SLACK_MS,
  RUNNING_ATTEMPTS_MAX,
  sameLimits,
  type DesiredStateMessage,
  type FinishedAttempt,
  type Lease,
  type Limits,
  type RunningAttempt,
} from '../../wire/work/work-messages.ts'
import type { ParentNodeIdentity } from '../state/events.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Drains } from '../nodes/drains.ts'
import type { NodeCpuOverrides } from '../nodes/cpu-overrides.ts'
import type { Quarantine } from '../nodes/quarantine.ts'
import { capacityForWaitingJobs } from '../match/match.ts'
import type { NodeEntry, RelayedLease } from '../state/node-entry.ts'
import { DISCONNECT_GRACE_MS } from '../nodes/node-resource-tracker.ts'
import { chooseNode } from './relay-choice.ts'
import {
  cancelledOutcomeOf,
  hasLeaseMovedTo,
  isLeaseRunningOn,
  leaseResources,
  mayBeRunning,
  newRelayedLease,
  NO_RESERVED_RESOURCES,
} from './relayed.ts'
import { requirementOfLease } from '../match/requirement-wire.ts'
import type { LeasePrefetch } from './lease-prefetch.ts'
import type { ParentLinkState } from './parent.ts'
import type { RelayedLending } from './relayed-lending.ts'
import type { RelayTable } from './relay-table.ts'

/** How long a lease may wait for free capacity before it is returned. */
const RETURN_MS = 2_000

const NO_BYTES = { peer: 0, mirror: 0, local: 0 } as const

interface Deps {
  readonly relayTable: RelayTable
  readonly drains: Drains
  readonly cpuOverrides: NodeCpuOverrides
  readonly quarantine: Quarantine
  readonly parent: ParentLinkState
  readonly leasesAhead: LeasePrefetch
  readonly relayedLending: RelayedLending
}

export class LeaseForwarder {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Whether there may be leases waiting to be forwarded. */
  #isToPlace = false

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get #table(): RelayTable {
    return this.#deps.relayTable
  }

  up(process: ParentNodeIdentity): void {
    this.#deps.parent.connected(process)
    this.#deps.relayedLending.take({})
    this.#deps.parent.tell()
  }

  down(isRing: boolean): void {
    this.#deps.parent.disconnected()
    this.#deps.relayedLending.take({})
    // Keep inherited drains and CPU limits after a disconnect, unless they came from this node through a cycle.
    if (isRing) {
      this.#deps.drains.setInherited([])
      this.#deps.cpuOverrides.setInherited([])
    }
    // Drop leases that were not forwarded yet; their coordinator will grant the jobs again.
    for (const relayed of [...this.#table.all])
      if (relayed.node === undefined && relayed.finished === undefined) this.#table.forget(relayed)
    this.#context.tellAll()
  }

  /** Applies the parent's desired state. `sentAtMs` is when the report that it responds to was sent. */
  orders(peerId: string, message: DesiredStateMessage, sentAtMs: number): void {
    const leaseUntilMs = this.#deps.parent.hear(peerId, message, sentAtMs)
    if (leaseUntilMs === undefined) return
    this.#deps.drains.setInherited(message.drains ?? [])
    this.#deps.cpuOverrides.setInherited(message.slotOrders ?? [])
    for (const lease of message.grants) this.#take(lease, leaseUntilMs)
    for (const { attempt, limits } of message.limits) this.#limit(attempt, limits)
    for (const { attempt, cpus } of message.allotments ?? []) {
      const relayed = this.#table.find(attempt)
      if (relayed !== undefined) this.#table.allot(relayed, cpus)
    }
    this.#claim(message.claims ?? [])
    this.#deps.relayedLending.take(message)
    for (const id of message.cancel) this.#cancel(id)
    for (const id of message.ack) this.#acknowledge(id)
    this.#isToPlace = true
  }

  #take(lease: Lease, leaseUntilMs: number): void {
    const known = this.#table.find(lease.attempt)
    if (known !== undefined) {
      known.lease ??= lease
      known.limits ??= lease.limits
      return
    }
    if (this.#table.size >= RUNNING_ATTEMPTS_MAX) return
    this.#deps.parent.tell()
    const { nowMs } = this.#context.eventTime
    const relayed = newRelayedLease(lease.attempt, nowMs, lease)
    this.#table.add(relayed)
    // Return a lease that expired in transit on a stalled connection: the parent has already reassigned the capacity.
    if (leaseUntilMs <= nowMs)
      this.#end(relayed, { kind: 'returned', message: 'the lease had ended when it arrived' })
  }

  #limit(id: string, limits: Limits): void {
    const relayed = this.#table.find(id)
    if (relayed === undefined || sameLimits(relayed.limits, limits)) return
    relayed.limits = limits
    this.#table.tell(relayed)
  }

  /** Updates which relayed leases have priority for CPUs, from the parent's latest list. */
  #claim(claims: NonNullable<DesiredStateMessage['claims']>): void {
    const wanted = new Map(claims.map(({ attempt, ...claim }) => [attempt, claim]))
    for (const relayed of this.#table.all) {
      const claim = wanted.get(relayed.id)
      if (claim?.cpus === relayed.claim?.cpus && claim?.why === relayed.claim?.why) continue
      relayed.claim = claim
      this.#table.tell(relayed)
      if (relayed.node !== undefined) this.#context.marks.holders.add(relayed.node)
    }
  }

  #cancel(id: string): void {
    const relayed = this.#table.find(id)
    if (relayed === undefined || relayed.fate !== 'open') return
    relayed.fate = 'cancelled'
    if (relayed.node === undefined && relayed.finished === undefined)
      this.#end(relayed, { kind: 'cancelled' })
    this.#table.tell(relayed)
  }

  /** Handles the parent's acknowledgement that it has journaled the outcome, so the child may drop it. */
  #acknowledge(id: string): void {
    const relayed = this.#table.find(id)
    if (relayed === undefined || relayed.fate === 'acknowledged') return
    relayed.fate = 'acknowledged'
    this.#table.tell(relayed)
    const { node } = relayed
    if (node?.finished.has(id) !== true && node?.running.has(id) !== true)
      this.#table.forget(relayed)
  }

  /** Forwards pending leases that now fit on a node, and hands those that waited too long back to the parent. */
  settle(): void {
    if (!this.#isToPlace) return
    this.#isToPlace = false
    this.#place()
    const { nowMs } = this.#context.eventTime
    for (const relayed of [...this.#table.all])
      if (
        relayed.node === undefined &&
        relayed.finished === undefined &&
        nowMs - relayed.sinceMs >= RETURN_MS
      )
        this.#end(relayed, {
          kind: 'returned',
          message: this.#hasNodesBelow
            ? 'no node below had room for it'
            : 'the node had no room for it',
        })
  }

  get #hasNodesBelow(): boolean {
    const { nodes, selfId } = this.#context
    return nodes.values().some(({ peerId, connected }) => connected && peerId !== selfId)
  }

  #place(): void {
    const held = [...this.#table.all]
      .filter(({ node, finished, fate }) => !node && !finished && fate === 'open')
      .toSorted(
        (a, b) =>
          (b.lease?.terms?.priority ?? 0) - (a.lease?.terms?.priority ?? 0) ||
          a.sinceMs - b.sinceMs,
      )
    for (const relayed of held) {
      const { lease } = relayed
      if (lease === undefined) continue
      const requirement = requirementOfLease(lease)
      const node = chooseNode(this.#context, lease, requirement)
      if (node === undefined) continue
      const cpus = Math.max(
        requirement.cpusMin,
        Math.min(
          requirement.cpusMax,
          node.bundle === undefined ? capacityForWaitingJobs(node).cpus : lease.cpus,
        ),
      )
      relayed.lease = { ...lease, cpus }
      this.#table.assign(relayed, node, {
        cpus,
        memoryBytes: lease.memoryBytes,
        diskBytes: lease.diskBytes,
      })
      relayed.leaseUntilMs = this.#leaseBelow()
      this.#context.tell(node)
      this.#deps.parent.tell()
    }
  }

  /** Returns the expiry time for a lease forwarded now. */
  #leaseBelow(): number {
    return this.#context.eventTime.nowMs + this.#deps.parent.leaseMsBelow() + LEASE_SLACK_MS
  }

  /** Handles a child's report of a running attempt. Returns whether it is, or may be, a relayed lease. */
  heardRunning(node: NodeEntry, running: RunningAttempt): boolean {
    const relayed = this.#table.find(running.attempt) ?? this.#foreign(running.attempt, node)
    if (relayed === undefined) return false
    if (relayed.finished !== undefined && relayed.node !== node) {
      // The lease expired while the node was unreachable. Count its resources until the node stops the attempt.
      if (relayed.node === undefined && running.runner === undefined)
        this.#table.assign(relayed, node, running.held ?? leaseResources(relayed.lease))
      return true
    }
    const isOther = relayed.node !== node
    if (isOther && !hasLeaseMovedTo(relayed, node, running)) return true
    const isUncounted = relayed.reserved === NO_RESERVED_RESOURCES && running.runner === undefined
    if (isOther || (isUncounted && node.bundle === undefined))
      this.#table.assign(relayed, node, running.held ?? leaseResources(relayed.lease))
    relayed.isAway = running.awayMs !== undefined
    const runner = running.runner ?? { peerId: node.peerId, name: node.record.name }
    if (
      relayed.phase !== running.phase ||
      relayed.waitsFor !== running.waitsFor ||
      relayed.fetched?.bytes !== running.fetched?.bytes ||
      relayed.runner?.peerId !== runner.peerId ||
      !relayed.confirmed
    )
      this.#deps.parent.tell()
    relayed.runner = runner
    relayed.phase = running.phase
    relayed.phases = running.phases
    relayed.waitsFor = running.waitsFor
    relayed.fetched = running.fetched
    relayed.load = running.load
    relayed.confirmed = true
    return true
  }

  heardFinished(node: NodeEntry, finished: FinishedAttempt): boolean {
    const relayed = this.#table.find(finished.attempt) ?? this.#foreign(finished.attempt, node)
    if (relayed === undefined) return false
    if (relayed.node !== node && !this.#mayTell(relayed, node, finished)) return true
    relayed.confirmed = true
    if (relayed.node !== node) this.#table.assign(relayed, node, NO_RESERVED_RESOURCES)
    // Free the resources, but keep the lease attached until the node stops reporting it.
    this.#table.free(relayed)
    if (relayed.finished === undefined)
      this.#deps.quarantine.passedOn(node, finished.outcome, relayed)
    if (relayed.finished !== undefined && relayed.finished.outcome.kind !== 'infrastructure')
      return true
    if (finished.runner === undefined) this.#deps.leasesAhead.ended(finished)
    relayed.runner = finished.runner ?? { peerId: node.peerId, name: node.record.name }
    const isResult = finished.outcome.kind === 'built' || finished.outcome.kind === 'failed'
    relayed.finished =
      relayed.takenBack === undefined || isResult
        ? finished
        : { ...finished, outcome: cancelledOutcomeOf(relayed) }
    this.#deps.parent.tell()
    return true
  }

  /** Whether to accept an outcome from a node that does not hold the lease: only on behalf of the machine that ran it. */
  #mayTell(relayed: RelayedLease, node: NodeEntry, { outcome, runner }: FinishedAttempt): boolean {
    // Ignore a loss reported over an old route while the current holder still runs the attempt.
    const isResult = outcome.kind === 'built' || outcome.kind === 'failed'
    if (!isResult && isLeaseRunningOn(relayed.node, relayed)) return false
    // Pass unknown attempts on for their coordinator to validate.
    if (relayed.lease === undefined && relayed.node === undefined) return true
    const named = runner?.peerId ?? node.peerId
    if (relayed.runner?.peerId !== named) return false
    return named === node.peerId || this.#context.members.of(named)?.via === node.peerId
  }

  /**
   * Adopts a reported attempt that was granted through another parent or before a restart. Its coordinator decides
   * whether it continues.
   */
  #foreign(id: string, node: NodeEntry): RelayedLease | undefined {
    if (!this.#context.hasParents || this.#table.size >= RUNNING_ATTEMPTS_MAX) return undefined
    const relayed = newRelayedLease(id, this.#context.eventTime.nowMs)
    relayed.boot = node.boot
    relayed.confirmed = true
    this.#table.add(relayed)
    return relayed
  }

  /** Reconciles after a child's full report: a lease that it received but no longer lists is lost. */
  heardAll(node: NodeEntry): void {
    for (const relayed of [...node.relayed.values()]) {
      const { id } = relayed
      const isTold = node.running.has(id) || node.finished.has(id)
      if (isTold) {
        relayed.leaseUntilMs = this.#context.eventTime.nowMs + LEASE_MS + LEASE_SLACK_MS
        continue
      }
      if (relayed.fate === 'acknowledged') {
        this.#table.forget(relayed)
        continue
      }
      if (relayed.finished !== undefined) {
        // The child dropped the outcome before it was acknowledged; keep sending this node's copy to the parent.
        this.#table.release(relayed)
        continue
      }
      const wasTold =
        relayed.confirmed ||
        relayed.boot !== node.boot ||
        (relayed.sentSeq > 0 && relayed.sentSeq <= node.heardSeq)
      if (!wasTold) continue
      if (this.#context.eventTime.nowMs < node.recoveringUntilMs) {
        // The node did not list the attempt as running on its own machine, so free the resources reserved there.
        this.#table.free(relayed)
        continue
      }
      if (relayed.fate === 'cancelled') this.#end(relayed, cancelledOutcomeOf(relayed))
      else this.#lose(relayed, `${node.record.name} was restarted and no longer runs it`)
    }
    this.#isToPlace = true
    this.#deps.parent.tell()
  }

  nodeUp(node: NodeEntry): void {
    for (const relayed of node.relayed.values()) relayed.sentSeq = 0
    this.#deps.parent.tell()
  }

  nodeDown(node: NodeEntry): void {
    const untilMs = this.#context.eventTime.nowMs + DISCONNECT_GRACE_MS
    for (const relayed of node.relayed.values()) {
      relayed.leaseUntilMs = Math.min(relayed.leaseUntilMs, untilMs)
    }
    this.#deps.parent.tell()
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    for (const relayed of [...this.#table.all]) {
      if (relayed.node !== undefined && relayed.leaseUntilMs <= nowMs) {
        const { name } = relayed.node.record
        if (relayed.fate === 'acknowledged') this.#table.forget(relayed)
        else if (relayed.finished === undefined)
          this.#lose(relayed, `${name} was not heard of before its lease ended`)
        else this.#table.release(relayed)
      }
    }
    this.#isToPlace = true
  }

  get nextDeadlineMs(): number {
    let next = Number.POSITIVE_INFINITY
    for (const { node, finished, sinceMs, leaseUntilMs } of this.#table.all) {
      if (node !== undefined) next = Math.min(next, leaseUntilMs)
      else if (finished === undefined) next = Math.min(next, sinceMs + RETURN_MS)
    }
    return next
  }

  #lose(relayed: RelayedLease, message: string): void {
    const { node, confirmed, phase } = relayed
    const died = confirmed && phase !== 'leased' && node?.leftOrderly !== true
    const outcome = {
      kind: 'infrastructure',
      code: 'MESH0505',
      message,
      ...(died ? { died } : {}),
    } as const
    if (node !== undefined) this.#deps.quarantine.passedOn(node, outcome, relayed)
    this.#end(relayed, outcome)
  }

  /** Returns a drained node's unstarted leases to their coordinator; with `isAll`, running ones too. */
  takeBack(node: NodeEntry, isAll: boolean, message: string): void {
    for (const relayed of [...node.relayed.values()]) {
      const hasBegun = relayed.confirmed && relayed.phase !== 'leased'
      if (!hasBegun || isAll) this.#return(relayed, message)
    }
  }

  /** Returns all leases running on a revoked node, at any depth, to their coordinator. */
  handBack(peerId: string, message: string): void {
    for (const relayed of [...this.#table.all])
      if ((relayed.runner ?? relayed.node)?.peerId === peerId) this.#return(relayed, message)
  }

  #return(relayed: RelayedLease, message: string): void {
    if (relayed.finished !== undefined || relayed.fate !== 'open') return
    relayed.fate = 'cancelled'
    relayed.takenBack = message
    this.#table.tell(relayed)
    // If the node may be running the attempt, keep its resources reserved until the node reports its end.
    if (!mayBeRunning(relayed)) this.#end(relayed, cancelledOutcomeOf(relayed))
  }

  #end(relayed: RelayedLease, outcome: FinishedAttempt['outcome']): void {
    this.#table.release(relayed)
    relayed.finished = {
      attempt: relayed.id,
      outcome,
      usage: null,
      phases: relayed.phases,
      bytes: NO_BYTES,
    }
    this.#deps.parent.tell()
  }
}
