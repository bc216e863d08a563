/**
 * Stores operator overrides (drains and CPU counts) for the nodes that match a selector: both those in the local
 * journal and those inherited from the parent.
 *
 * Expiry times are journaled as wall-clock times and tracked on the monotonic clock.
 */
import type { EventTime } from '../state/events.ts'
import type { NodeOverride } from '../state/durable-node-state.ts'
import { tryParseSelector, type Selector } from '../match/selector.ts'

/** An override in effect, either local or inherited. */
export type ActiveOverride<T extends NodeOverride = NodeOverride> = T & {
  /** Expiry on the monotonic clock; infinity if the override does not expire. */
  readonly endMs: number
}

export type StoredOverride<T extends NodeOverride = NodeOverride> = ActiveOverride<T> & {
  readonly terms: Selector | undefined
  /** Sequence number of the journal record; 0 for an inherited override, which an ancestor has journaled. */
  readonly factSeq: number
}

/** Changes made locally while the parent was unreachable. */
export interface UnreportedOverrides<T extends NodeOverride = NodeOverride> {
  /** Inherited overrides that were cancelled locally. */
  readonly ended: readonly ActiveOverride<T>[]
  /** Overrides created locally. */
  readonly given: readonly ActiveOverride<T>[]
  /** Local overrides superseded by a newer one from the parent for the same selector. */
  readonly outdated: readonly ActiveOverride<T>[]
}

export class NodeOverrides<T extends NodeOverride> {
  #own: readonly StoredOverride<T>[] = []
  /** The overrides that the parent last sent. */
  #told: readonly StoredOverride<T>[] = []
  /** Ids of inherited overrides that were cancelled locally while the parent was unreachable. */
  readonly #ended = new Set<string>()
  /** The parent's overrides, minus those that were cancelled locally. */
  #inherited: readonly StoredOverride<T>[] = []

  get own(): readonly StoredOverride<T>[] {
    return this.#own
  }
  get inherited(): readonly StoredOverride<T>[] {
    return this.#inherited
  }
  /** Returns the local overrides, oldest first, followed by the inherited ones. */
  all(): readonly StoredOverride<T>[] {
    return [...this.#own, ...this.#inherited]
  }

  /** Loads the local overrides from journal records. `untilWallOf` returns null for no expiry. */
  setOwn<F extends T & { readonly factSeq: number }>(
    facts: Iterable<F>,
    untilWallOf: (fact: F) => number | null,
    { nowMs, wallMs }: Pick<EventTime, 'nowMs' | 'wallMs'>,
  ): void {
    const before = new Map(this.#own.map((order) => [order.id, order]))
    this.#own = [...facts].map((fact) => {
      const known = before.get(fact.id)
      if (known !== undefined) return known
      const untilWall = untilWallOf(fact)
      return {
        ...fact,
        endMs: untilWall === null ? Infinity : nowMs + Math.max(0, untilWall - wallMs),
        terms: tryParseSelector(fact.selector),
      }
    })
  }

  /** Replaces the inherited overrides. Returns whether anything changed. */
  setInherited(
    told: readonly { readonly order: T; readonly leftMs: number | null }[],
    nowMs: number,
  ): boolean {
    const before = new Map(this.#told.map((order) => [order.id, order]))
    const isSame =
      told.length === before.size &&
      told.every(({ order, leftMs }) => {
        const known = before.get(order.id)
        return known?.reason === order.reason && (leftMs === null) === !Number.isFinite(known.endMs)
      })
    if (isSame) return false
    this.#told = told.map(({ order, leftMs }) => ({
      ...order,
      endMs: leftMs === null ? Infinity : nowMs + leftMs,
      terms: tryParseSelector(order.selector),
      factSeq: 0,
    }))
    for (const id of this.#ended)
      if (!told.some(({ order }) => order.id === id)) this.#ended.delete(id)
    this.#sift()
    return true
  }

  /** Cancels the selector's current inherited overrides locally; later ones still apply. Returns whether any existed. */
  endInherited(selector: string): boolean {
    const meant = this.#inherited.filter((order) => order.selector === selector)
    for (const { id } of meant) this.#ended.add(id)
    this.#sift()
    return meant.length > 0
  }

  restoreInherited(selector: string): void {
    for (const { id } of this.#told.filter((order) => order.selector === selector))
      this.#ended.delete(id)
    this.#sift()
  }

  unknownAbove(): UnreportedOverrides<T> {
    const isNewest = ({ selector, atWall }: T): boolean =>
      !this.#inherited.some((order) => order.selector === selector && order.atWall > atWall)
    return {
      ended: this.#told.filter(({ id }) => this.#ended.has(id)),
      given: this.#own.filter(isNewest),
      outdated: this.#own.filter((order) => !isNewest(order)),
    }
  }

  #sift(): void {
    this.#inherited = this.#told.filter(({ id }) => !this.#ended.has(id))
  }

  /** Drops expired inherited overrides, as the parent also does. */
  dropInherited(nowMs: number): void {
    this.#told = this.#told.filter(({ endMs }) => endMs > nowMs)
    this.#sift()
  }
}

/** Returns the override's remaining time for use in messages, or null if it does not expire. */
export function remainingMsOf({ endMs }: ActiveOverride, nowMs: number): number | null {
  return Number.isFinite(endMs) ? Math.max(0, Math.round(endMs - nowMs)) : null
}
