/**
 * Lease prefetching: decides how many leases the parent may send before this machine has free CPUs for them.
 *
 * Without it, a CPU would idle between jobs for a round trip and a journal sync. Only short jobs are prefetched, and
 * few enough that none waits long while another machine is free.
 */
import {
  RUNNING_ATTEMPTS_MAX,
  type LeasePrefetchOffer,
  type FinishedAttempt,
} from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** Longest job duration for which prefetching is used. No lease is queued behind a job that has run this long. */
const SHORT_MS = 2_000
/** Number of recent jobs used to predict the duration of upcoming jobs. */
const RECENT = 4
/** Target amount of queued work per CPU; at least one lease. */
const AHEAD_MS = 250
/** Messaging dominates the cost of jobs this short, so more are queued (TINY_AHEAD_MS), halving the message rate. */
const TINY_MS = 30
const TINY_AHEAD_MS = 450
/** Maximum number of queued leases per CPU; every report lists them all. */
const EACH_MAX = 32
const ALL_MAX = RUNNING_ATTEMPTS_MAX / 2

export class LeasePrefetch {
  readonly #context: SchedulerContext
  /** Durations of the most recent jobs on this machine. */
  readonly #durationsMs: number[] = []

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  ended({ outcome, phases }: FinishedAttempt): void {
    if (outcome.kind !== 'built' && outcome.kind !== 'failed') return
    const { fetch = 0, build = 0, upload = 0 } = phases
    this.#durationsMs.push(fetch + build + upload)
    if (this.#durationsMs.length > RECENT) this.#durationsMs.shift()
  }

  /** Returns how many leases the local worker offers to queue, given the `cpus` available to the parent's jobs. */
  offered({ relayed }: NodeEntry, cpus: number): LeasePrefetchOffer | undefined {
    if (this.#durationsMs.length < RECENT) return undefined
    const usualMs = Math.max(1, ...this.#durationsMs)
    if (usualMs > SHORT_MS) return undefined
    const { nowMs } = this.#context.eventTime
    let left = cpus
    for (const { sinceMs, reserved } of relayed.values())
      if (nowMs - sinceMs >= SHORT_MS) left -= reserved.cpus
    if (left <= 0) return undefined
    const aheadMs = usualMs <= TINY_MS ? TINY_AHEAD_MS : AHEAD_MS
    const each = Math.min(EACH_MAX, Math.ceil(aheadMs / usualMs))
    return { cpus: Math.min(ALL_MAX, left * each), waitMs: Math.round(usualMs) }
  }
}
