/**
 * Holds CPUs that were freed for a class queued at an ancestor, until the parent has had time to send a job. Backs off
 * exponentially if no job arrives.
 */
import { canStart, passesAllChecksExcept } from '../match/match.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Requirement } from '../state/requirement.ts'
import type { ParentLinkState } from '../tree/parent.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** How long freed CPUs are held for the parent to send a job. */
const OFFER_MS = 2_000
/** Initial backoff after freed CPUs went unused; doubles each time. */
const OFFER_PAUSE_MS = 5_000
/** Maximum number of nodes checked for free capacity per class. */
const NODES_PER_CLASS = 64
const PAUSE_MS_MAX = 30_000

export class ParentCpuOffers {
  readonly #context: SchedulerContext
  readonly #parent: ParentLinkState
  /** By requirement key: until when freed CPUs are kept for the parent, and the backoff that follows. */
  readonly #offers = new Map<string, { readonly untilMs: number; readonly pauseMs: number }>()

  constructor(context: SchedulerContext, parent: ParentLinkState) {
    this.#context = context
    this.#parent = parent
  }

  /** Records that CPUs were freed for an ancestor's job class, keeps them free, and notifies the parent. */
  made({ key }: Requirement): void {
    const { nowMs } = this.#context.eventTime
    const { classes } = this.#parent
    const named = new Set([...classes.values()].map((requirement) => requirement.key))
    for (const known of this.#offers.keys()) if (!named.has(known)) this.#offers.delete(known)
    const before = this.#offers.get(key)?.pauseMs
    const pauseMs = before === undefined ? OFFER_PAUSE_MS : Math.min(PAUSE_MS_MAX, 2 * before)
    this.#offers.set(key, { untilMs: nowMs + OFFER_MS, pauseMs })
    this.#context.tellParent()
  }

  /** Whether to free CPUs for jobs queued at an ancestor. Resets the backoff if the last freed CPUs were used. */
  isWanted(requirement: Requirement): boolean {
    const hasRoom = this.#hasRoomFor(requirement)
    const offer = this.#offers.get(requirement.key)
    const { nowMs } = this.#context.eventTime
    if (hasRoom || offer === undefined) return !hasRoom
    if (nowMs < offer.untilMs) {
      this.#offers.delete(requirement.key)
      return true
    }
    return nowMs >= offer.untilMs + offer.pauseMs
  }

  /** Returns the number of CPUs held on the node for jobs that the parent may still send. */
  keptOn(node: NodeEntry): number {
    let kept = 0
    for (const requirement of this.#parent.classes.values())
      if (
        this.#context.eventTime.nowMs < (this.#offers.get(requirement.key)?.untilMs ?? 0) &&
        passesAllChecksExcept(undefined, requirement, node)
      )
        kept = Math.max(kept, requirement.cpusMin)
    return kept
  }

  #hasRoomFor(requirement: Requirement): boolean {
    let left = NODES_PER_CLASS
    for (const node of this.#context.nodes.values())
      if (node.connected && node.bundle === undefined) {
        if (canStart(requirement, node)) return true
        if ((left -= 1) <= 0) break
      }
    return false
  }
}
