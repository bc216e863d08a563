/**
 * How many leases the parent may send before this machine has a free processor for them.
 *
 * Between the end of a job and the next lease a processor would be idle for the time of two messages and a synced write.
 * Where jobs are short, leases therefore wait here for their turn. They are few, so that none waits long while another
 * machine is free.
 */
import { RUNNING_MAX, type Ahead, type FinishedAttempt } from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** Jobs that take longer lose little by waiting for their lease. Nobody waits behind one that has been here for so long. */
const SHORT_MS = 2_000
/** The last so many jobs tell how long the next ones take. */
const RECENT = 4
/** Leases that wait keep a processor busy for about so long, and are at least one for each processor. */
const AHEAD_MS = 250
/** Messages are much of the cost of jobs up to this time. With more of their leases the machine speaks half as often. */
const TINY_MS = 30
const TINY_AHEAD_MS = 450
/** Leases that wait for one processor, and for all: a message names each of them. */
const EACH_MAX = 32
const ALL_MAX = RUNNING_MAX / 2

export class LeasesAhead {
  readonly #ledger: Ledger
  /** Of the last jobs that ran on this machine. */
  readonly #durationsMs: number[] = []

  constructor(ledger: Ledger) {
    this.#ledger = ledger
  }

  ended({ outcome, phases }: FinishedAttempt): void {
    if (outcome.kind !== 'built' && outcome.kind !== 'failed') return
    const { fetch = 0, build = 0, upload = 0 } = phases
    this.#durationsMs.push(fetch + build + upload)
    if (this.#durationsMs.length > RECENT) this.#durationsMs.shift()
  }

  /** For the machine of this node, which has `cpus` for jobs of its parent. */
  offered({ relayed }: NodeEntry, cpus: number): Ahead | undefined {
    if (this.#durationsMs.length < RECENT) return undefined
    const usualMs = Math.max(1, ...this.#durationsMs)
    if (usualMs > SHORT_MS) return undefined
    const { nowMs } = this.#ledger.moment
    let left = cpus
    for (const { sinceMs, reserved } of relayed.values())
      if (nowMs - sinceMs >= SHORT_MS) left -= reserved.cpus
    if (left <= 0) return undefined
    const aheadMs = usualMs <= TINY_MS ? TINY_AHEAD_MS : AHEAD_MS
    const each = Math.min(EACH_MAX, Math.ceil(aheadMs / usualMs))
    return { cpus: Math.min(ALL_MAX, left * each), waitMs: Math.round(usualMs) }
  }
}
