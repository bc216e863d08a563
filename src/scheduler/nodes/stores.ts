/**
 * Store nodes, and how many copies outputs have there. A store node that is away counts for a while, since it may come
 * back with what it has.
 */
import { Deadlines } from '../../base/indexed-heap.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Request, Step } from '../state/model.ts'

/** Copies that each requested output should have. */
export const COPIES_WANTED = 2
/** A store node that has been away for this long does not count any more. */
export const STORE_GONE_MS = 3600_000

export class Stores {
  readonly #ledger: Ledger
  /** Peer ids of stores that are away and still count. */
  readonly #away = new Deadlines<string>()
  /** Nodes that have connected so far: a copy that failed before may succeed with each. */
  arrivals = 0
  /** Stores that have ceased to count so far: outputs may have too few copies with each. */
  losses = 0

  constructor(ledger: Ledger) {
    this.#ledger = ledger
  }

  get nextDeadlineMs(): number {
    return this.#away.nextMs
  }

  /** After the replay: no store is connected yet, and all that are named count as away. */
  recover(): void {
    const { state, moment } = this.#ledger
    for (const step of state.steps.values())
      for (const peerId of step.stores.keys())
        if (!state.nodeFacts.revoked.has(peerId))
          this.#away.set(peerId, moment.nowMs + STORE_GONE_MS)
  }

  tick(): void {
    this.losses += this.#away.takeDue(this.#ledger.moment.nowMs).length
  }

  /** The node has connected. */
  cameUp(record: PeerRecord): void {
    this.arrivals += 1
    const isLost = this.#away.has(record.peerId) && !isStore(record)
    this.#away.delete(record.peerId)
    if (isLost) this.losses += 1
  }

  /** The connection to the node has ended. */
  wentDown(record: PeerRecord): void {
    if (isStore(record)) this.#away.set(record.peerId, this.#ledger.moment.nowMs + STORE_GONE_MS)
  }

  /** A store that sleeps keeps what it has, for as long as it sleeps. */
  slept(record: PeerRecord, isAsleep: boolean): void {
    if (!this.#away.has(record.peerId)) return
    const forMs = isAsleep ? Number.POSITIVE_INFINITY : STORE_GONE_MS
    this.#away.set(record.peerId, this.#ledger.moment.nowMs + forMs)
  }

  /** A store that is away will not come back. */
  gone(peerId: string): void {
    if (!this.#away.has(peerId)) return
    this.#away.delete(peerId)
    this.losses += 1
  }

  /** The name of the peer if it is a store node that is connected. */
  nameOf(peerId: string): string | undefined {
    const record = this.#ledger.recordOf(peerId)
    return record !== undefined && isStore(record) ? record.name : undefined
  }

  /** Copies of the step's outputs; that of the client counts as one. */
  copiesOf(step: Step): number {
    // Outputs without bytes cannot be lost.
    if (entriesOf(step).length === 0) return COPIES_WANTED
    let count = step.request.takesCopy ? 1 : 0
    for (const peerId of step.stores.keys())
      if (this.#away.has(peerId) || this.nameOf(peerId) !== undefined) count += 1
    return count
  }

  /** The fewest copies that any requested output has; undefined while one is not made. */
  fewestCopiesOf(request: Request): number | undefined {
    let fewest = COPIES_WANTED
    for (const step of request.steps.values()) {
      if (!step.isWanted) continue
      if (step.phase !== 'done') return undefined
      fewest = Math.min(fewest, this.copiesOf(step))
    }
    return fewest
  }
}

export const isStore = ({ roles }: PeerRecord): boolean => roles.includes('store')

/** The entries of the step's outputs that have bytes. */
export function entriesOf(step: Pick<Step, 'outputs'>): Entry[] {
  return Object.values(step.outputs ?? {}).filter((entry) => blobOf(entry) !== undefined)
}
