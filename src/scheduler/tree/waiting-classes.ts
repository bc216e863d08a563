/**
 * The requirement classes that wait here and above, as they are named to nodes that speak for a subtree.
 *
 * A class stays named for a while after its last job began: then the next job of the class need not wait for the
 * subtrees to report what they could take of it. Each list has a version, and a node is told a list once.
 */
import { CLASSES_MAX } from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Queues } from '../queue/queue.ts'
import type { NamedClass } from '../state/events.ts'
import type { Requirement } from '../state/requirement.ts'
import { classOf, requirementToWire } from '../match/requirement-wire.ts'
import type { Parent } from './parent.ts'

/** How often it is looked whether a class does not wait any more. */
const LOOK_MS = 5_000
/** How long a class is named after its last job has left. */
const NAMED_MS = 60_000

interface Parts {
  readonly queues: Queues
  readonly parent: Parent
}

export class WaitingClasses {
  readonly #ledger: Ledger
  readonly #parts: Parts
  /** The class that waited longest ago is first. */
  readonly #seen = new Map<string, { readonly requirement: Requirement; lastMs: number }>()
  #lookedAtMs = Number.NEGATIVE_INFINITY
  /** The version of the classes here and above at the last look. */
  #seenVersion = -1
  #keys = ''
  #list: readonly NamedClass[] = []
  version = 0

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  get #newestVersion(): number {
    return this.#parts.queues.classesMade + this.#parts.parent.classesVersion
  }
  /** A class has come to wait that did not before. */
  get #hasNew(): boolean {
    return this.#newestVersion !== this.#seenVersion
  }

  /** Classes that wait above are first. */
  list(): readonly NamedClass[] {
    const { nowMs } = this.#ledger.moment
    if (!this.#hasNew && nowMs - this.#lookedAtMs < LOOK_MS) return this.#list
    this.#lookedAtMs = nowMs
    this.#seenVersion = this.#newestVersion
    for (const { requirement } of this.#parts.queues.all) this.#see(requirement, nowMs)
    for (const [key, { lastMs }] of this.#seen)
      if (nowMs - lastMs > NAMED_MS || this.#seen.size > CLASSES_MAX) this.#seen.delete(key)
    const classes = new Map(this.#parts.parent.classes)
    for (const [key, { requirement }] of this.#seen) classes.set(key, requirement)
    const named = [...classes].slice(0, CLASSES_MAX)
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

  /** Has subtrees told of what came to wait. */
  announce(): void {
    if (!this.#hasNew) return
    const before = this.version
    this.list()
    if (this.version === before) return
    for (const { peerId, connected, bundle } of this.#ledger.nodes.values())
      if (connected && bundle !== undefined) this.#ledger.tell({ peerId })
  }

  #see(requirement: Requirement, nowMs: number): void {
    const key = classOf(requirement)
    this.#seen.delete(key)
    this.#seen.set(key, { requirement, lastMs: nowMs })
  }
}
