/**
 * Announces to relays which job classes are waiting here or at an ancestor.
 *
 * A class stays listed for a while after its queue empties, so that its next job need not wait for new offers. The list
 * is versioned, and each version is sent to a node once.
 */
import { ANNOUNCED_JOB_CLASSES_MAX } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { AnnouncedJobClass } from '../state/events.ts'
import type { Requirement } from '../state/requirement.ts'
import { jobClassIdOf, requirementToWire } from '../match/requirement-wire.ts'
import type { ParentLinkState } from './parent.ts'

/** Interval between checks for classes to drop from the list. */
const LOOK_MS = 5_000
/** How long a class stays listed after its queue empties. */
const NAMED_MS = 60_000

interface Deps {
  readonly queues: JobClassQueues
  readonly parent: ParentLinkState
}

export class JobClassAnnouncer {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Recently queued local classes, least recent first. */
  readonly #seen = new Map<string, { readonly requirement: Requirement; lastMs: number }>()
  #lookedAtMs = Number.NEGATIVE_INFINITY
  /** Version of the local and the parent's job classes when the list was last computed. */
  #seenVersion = -1
  #keys = ''
  #list: readonly AnnouncedJobClass[] = []
  version = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get #newestVersion(): number {
    return this.#deps.queues.classesMade + this.#deps.parent.classesVersion
  }
  /** Whether a class may have been added since the list was last computed. */
  get #hasNew(): boolean {
    return this.#newestVersion !== this.#seenVersion
  }

  /** Returns the classes to announce, those of ancestors first. */
  list(): readonly AnnouncedJobClass[] {
    const { nowMs } = this.#context.eventTime
    if (!this.#hasNew && nowMs - this.#lookedAtMs < LOOK_MS) return this.#list
    this.#lookedAtMs = nowMs
    this.#seenVersion = this.#newestVersion
    for (const { requirement } of this.#deps.queues.all) this.#see(requirement, nowMs)
    for (const [key, { lastMs }] of this.#seen)
      if (nowMs - lastMs > NAMED_MS || this.#seen.size > ANNOUNCED_JOB_CLASSES_MAX)
        this.#seen.delete(key)
    const classes = new Map(this.#deps.parent.classes)
    for (const [key, { requirement }] of this.#seen) classes.set(key, requirement)
    const named = [...classes].slice(0, ANNOUNCED_JOB_CLASSES_MAX)
    const keys = named
      .map(([key]) => key)
      .toSorted()
      .join()
    if (keys === this.#keys) return this.#list
    this.#keys = keys
    this.version += 1
    this.#list = named.map(([key, requirement]) => ({
      key,
      requirement: requirementToWire(requirement),
    }))
    return this.#list
  }

  /** Whether the last list has the class. */
  has(key: string): boolean {
    return this.#list.some((one) => one.key === key)
  }

  /** Notifies connected relays if the list has changed. */
  announce(): void {
    if (!this.#hasNew) return
    const before = this.version
    this.list()
    if (this.version === before) return
    for (const { peerId, connected, bundle } of this.#context.nodes.values())
      if (connected && bundle !== undefined) this.#context.tell({ peerId })
  }

  #see(requirement: Requirement, nowMs: number): void {
    const key = jobClassIdOf(requirement)
    this.#seen.delete(key)
    this.#seen.set(key, { requirement, lastMs: nowMs })
  }
}
