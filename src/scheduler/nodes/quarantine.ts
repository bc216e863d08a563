/**
 * Quarantines a node that has infrastructure failures on several different jobs in a row, or cannot serve the outputs
 * that it reported. After the quarantine period the node gets one trial job: success releases the node, and failure
 * doubles the period. A lack of space needs no quarantine if the node reports that it is full, or if a job is too large.
 *
 * Quarantines are journaled; failure counts reset on restart.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { AttemptLossCause, NodeRef } from '../../wire/work/journal-records.ts'
import type { AttemptOutcome } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { isAttemptLive, executingNodeOf, type Attempt } from '../state/model.ts'
import type { NodeEntry, RelayedLease } from '../state/node-entry.ts'

/** Number of consecutive failures on different jobs that triggers a quarantine. */
const FAILURES_MAX = 3
export const QUARANTINE_MS = 60_000
export const QUARANTINE_MS_MAX = 3_600_000
/** Time window in which unfetchable outputs are counted against a node. */
const HOLLOW_MS = 600_000
/** Maximum number of nodes with tracked failures; the oldest entry is evicted. */
const STREAKS_MAX = 10_000

interface Streak {
  /** Keys of the jobs that failed since the last success. */
  readonly keys: Set<Digest>
  /** When the node's last crash was counted. All attempts running then count as one failure. */
  goneAtWall: number
  /** Whether the last failure was a lack of disk space. */
  isOutOfSpace?: boolean
}

export class Quarantine {
  readonly #context: SchedulerContext
  readonly #streaks = new BoundedMap<string, Streak>(STREAKS_MAX)
  /** For each peer id, the jobs whose reported outputs could not be fetched, and when. */
  readonly #hollow = new BoundedMap<string, BoundedMap<Digest, number>>(STREAKS_MAX)
  /** End of each node's quarantine on the monotonic clock, by peer id. */
  readonly #untilMs = new Map<string, number>()
  /** When the next quarantine ends, or infinity if there is none. */
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Restores the remaining quarantine times from the wall clock after replay, capped at their original length. */
  recover(): void {
    const { nowMs, wallMs } = this.#context.eventTime
    for (const [peerId, { atWall, forMs }] of this.#context.state.nodeFacts.quarantines)
      this.#untilMs.set(peerId, nowMs + Math.min(forMs, Math.max(0, atWall + forMs - wallMs)))
    this.#schedule()
  }

  /** Records the end of an attempt. `cause` is set only if the attempt was lost. */
  ended(attempt: Attempt, cause: AttemptLossCause | undefined, outcome?: AttemptOutcome): void {
    if (outcome?.kind === 'infrastructure' && outcome.isTooLarge === true) return
    const node = executingNodeOf(attempt)
    const entry = this.#context.nodes.get(node.peerId)
    // Skip machines behind a relay, named in the report or not: the relay tracks the failures of its own children.
    if (entry === undefined) return
    if (entry.bundle !== undefined && attempt.runner === undefined && cause !== undefined) return
    switch (cause) {
      case 'broken':
        this.failed(node, attempt.job.key, attempt.error ?? '', outcome)
        return
      case 'died':
        this.#gone(node, attempt.job.key, attempt.error ?? '', attempt.startedAtWall)
        return
      case undefined:
        // An attempt that failed because an input was missing did not run.
        if (attempt.state === 'done' || (attempt.state === 'failed' && attempt.exitCode !== null))
          this.succeeded(node.peerId)
        return
      case 'unheard':
      case 'inputs':
      case 'refused':
      case 'drained':
      case 'revoked':
        return
    }
  }

  /** Records the outcome of a lease forwarded to a child. The local worker's outcomes are tracked by the parent. */
  passedOn(node: NodeEntry, outcome: AttemptOutcome, { lease, sinceMs }: RelayedLease): void {
    if (node.bundle !== undefined || node.peerId === this.#context.selfId) return
    const { nowMs, wallMs } = this.#context.eventTime
    const ref = { peerId: node.peerId, name: node.record.name }
    switch (outcome.kind) {
      case 'infrastructure':
        if (lease === undefined || outcome.code === 'MESH0504' || outcome.isTooLarge === true)
          return
        if (outcome.died === true)
          this.#gone(ref, lease.jobKey, outcome.message, wallMs - (nowMs - sinceMs))
        else this.failed(ref, lease.jobKey, `${outcome.code}: ${outcome.message}`, outcome)
        return
      case 'built':
      case 'failed':
        this.succeeded(node.peerId)
        return
      case 'missing':
      case 'cancelled':
      case 'returned':
      case 'refused':
        return
    }
  }

  /** Records an infrastructure failure of the node, and quarantines it if it has had too many. */
  failed(node: NodeRef, key: Digest, error: string, outcome?: AttemptOutcome): void {
    // The node got this job before its quarantine, so it is no trial job.
    if ((this.#untilMs.get(node.peerId) ?? 0) > this.#context.eventTime.nowMs) return
    const streak = this.#streakOf(node.peerId)
    streak.keys.add(key)
    streak.isOutOfSpace = outcome?.kind === 'infrastructure' && outcome.code === 'MESH0503'
    const known = this.#context.state.nodeFacts.quarantines.get(node.peerId)
    // A node on probation is quarantined again after a single failure.
    if (known === undefined && streak.keys.size < FAILURES_MAX) return
    const what =
      known === undefined
        ? `${streak.keys.size} different jobs in a row`
        : 'the job that it was tried with'
    this.#begin(node, `it failed ${what}, the last one: ${error}`, streak.isOutOfSpace)
  }

  /** Forgets failures for lack of space, since a node that reports a full store also reports when it has room again. */
  reportedFull(peerId: string): void {
    const known = this.#context.state.nodeFacts.quarantines.get(peerId)
    if ((known ?? this.#streaks.get(peerId))?.isOutOfSpace === true) this.pardon(peerId)
  }

  /** Records that outputs reported by the node could not be fetched. Successes do not reset this count. */
  gaveNothing(node: NodeRef, key: Digest, error: string): void {
    // An offline node is not expected to serve outputs.
    if (this.#context.nodes.get(node.peerId)?.connected !== true) return
    const { nowMs } = this.#context.eventTime
    const hollow = this.#hollow.get(node.peerId) ?? new BoundedMap<Digest, number>(FAILURES_MAX)
    hollow.setNewest(key, nowMs)
    this.#hollow.setNewest(node.peerId, hollow)
    const count = [...hollow.values()].filter((atMs) => atMs > nowMs - HOLLOW_MS).length
    if (count < FAILURES_MAX) return
    this.#hollow.delete(node.peerId)
    this.#begin(node, `nobody could get what it made of ${count} jobs, the last time: ${error}`)
  }

  #begin(node: NodeRef, reason: string, isOutOfSpace = false): void {
    this.#streaks.delete(node.peerId)
    const known = this.#context.state.nodeFacts.quarantines.get(node.peerId)
    const times = (known?.times ?? 0) + 1
    const forMs = Math.min(QUARANTINE_MS_MAX, QUARANTINE_MS * 2 ** Math.min(times - 1, 10))
    this.#context.fact({
      type: 'quarantined',
      node,
      reason: reason.slice(0, 1024).toWellFormed(),
      isOutOfSpace,
      times,
      forMs,
      atWall: this.#context.eventTime.wallMs,
    })
    this.#untilMs.set(node.peerId, this.#context.eventTime.nowMs + forMs)
    this.#schedule()
    this.#refresh(node.peerId)
  }

  /** Records that the node ran a job to completion, whatever its exit code. */
  succeeded(peerId: string): void {
    this.#streaks.delete(peerId)
    if (this.#context.state.nodeFacts.quarantines.has(peerId)) this.pardon(peerId)
  }

  /** Ends the node's quarantine, on an operator's command or after a completed job. */
  pardon(peerId: string): void {
    this.#streaks.delete(peerId)
    if (!this.#context.state.nodeFacts.quarantines.has(peerId)) return
    this.#context.fact({ type: 'pardoned', node: peerId })
    this.#untilMs.delete(peerId)
    this.#schedule()
    this.#refresh(peerId)
  }

  /** Returns the quarantine that blocks the node, if any. `untilMs` (monotonic) is past while the node runs a trial job. */
  of(node: NodeEntry): { readonly reason: string; readonly untilMs: number } | undefined {
    const known = this.#context.state.nodeFacts.quarantines.get(node.peerId)
    if (known === undefined) return undefined
    const { reason } = known
    const untilMs = this.#untilMs.get(node.peerId) ?? 0
    if (untilMs > this.#context.eventTime.nowMs) return { reason, untilMs }
    for (const attempt of node.attempts)
      if (isAttemptLive(attempt)) return { reason: `it is tried with one job: ${reason}`, untilMs }
    for (const { finished } of node.relayed.values())
      if (finished === undefined) return { reason: `it is tried with one job: ${reason}`, untilMs }
    return undefined
  }

  tick(): void {
    if (this.#context.eventTime.nowMs < this.nextDeadlineMs) return
    this.#schedule()
    for (const [peerId, untilMs] of this.#untilMs)
      if (untilMs <= this.#context.eventTime.nowMs) this.#refresh(peerId)
  }

  /** Records a node crash. All attempts running at the time count as one failure. */
  #gone(node: NodeRef, key: Digest, error: string, startedAtWall: number): void {
    const streak = this.#streakOf(node.peerId)
    if (startedAtWall <= streak.goneAtWall) return
    streak.goneAtWall = this.#context.eventTime.wallMs
    this.failed(node, key, error)
  }

  #streakOf(peerId: string): Streak {
    const known = this.#streaks.get(peerId)
    if (known !== undefined) return known
    const streak = { keys: new Set<Digest>(), goneAtWall: -1 }
    this.#streaks.set(peerId, streak)
    return streak
  }

  #schedule(): void {
    const { nowMs } = this.#context.eventTime
    this.nextDeadlineMs = Number.POSITIVE_INFINITY
    for (const [peerId, untilMs] of this.#untilMs) {
      if (!this.#context.state.nodeFacts.quarantines.has(peerId)) this.#untilMs.delete(peerId)
      else if (untilMs > nowMs) this.nextDeadlineMs = Math.min(this.nextDeadlineMs, untilMs)
    }
  }

  #refresh(peerId: string): void {
    const node = this.#context.nodes.get(peerId)
    if (node !== undefined) this.#context.marks.standing.add(node)
  }
}
