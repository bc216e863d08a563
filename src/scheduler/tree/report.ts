/** What this node reports to its parent: the leases that it passed on, their outcomes, and what it could take. */
import {
  RUNNING_MAX,
  type SyncMessage,
  type FinishedAttempt,
  type RunningAttempt,
} from '../../wire/work/work-messages.ts'
import type { NodeRef } from '../../wire/work/journal-records.ts'
import type { RelayTable } from './relay-table.ts'
import type { Parent } from './parent.ts'
import type { LeasesAhead } from './leases-ahead.ts'
import { offerOfSubtree } from './subtree-offer.ts'
import type { Ledger } from '../state/ledger.ts'
import type { Relayed } from '../state/node-entry.ts'
import { NOTHING } from './relayed.ts'
import type { Drains } from '../nodes/drains.ts'
import { nodesWithoutSlots } from '../nodes/slot-support.ts'

/** After a start the nodes below are waited for so long before what they run counts as known. */
const RECOVERY_MS = 20_000
/**
 * Each level reports this much less recovery time than the level below it, so that the report ends if it travels around
 * a ring of nodes.
 */
const HOP_MS = 250

interface Parts {
  readonly parent: Parent
  readonly relayTable: RelayTable
  readonly drains: Drains
  readonly leasesAhead: LeasesAhead
}

export class Report {
  readonly #ledger: Ledger
  readonly #parts: Parts
  #recoveringUntilMs = 0

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** The daemon was restarted: the machines below report the attempts that ran before. */
  recover(): void {
    const { takesChildren, moment, recoveringUntilMs } = this.#ledger
    if (takesChildren && moment.nowMs < recoveringUntilMs)
      this.#recoveringUntilMs = moment.nowMs + RECOVERY_MS
  }

  /** The sync message to the parent; undefined without one. */
  of(seq: number): SyncMessage | undefined {
    const { parent, relayTable, drains, leasesAhead } = this.#parts
    const { ackSeq } = parent
    if (ackSeq === undefined) return undefined
    const running: RunningAttempt[] = []
    const finished: FinishedAttempt[] = []
    for (const relayed of relayTable.all) {
      if (relayed.finished !== undefined) {
        const { runner: _before, ...outcome } = relayed.finished
        if (relayed.fate !== 'acknowledged')
          finished.push({ ...outcome, ...this.#runnerOf(relayed) })
      } else running.push(this.#running(relayed))
    }
    const leftMs = this.#recoveringMs()
    return {
      type: 'sync',
      seq,
      ackSeq,
      running: running.slice(0, RUNNING_MAX),
      finished: finished.slice(0, RUNNING_MAX),
      ...offerOfSubtree(this.#ledger, drains, {
        classes: parent.classes,
        heldCount: relayTable.held.length,
        leasesAhead,
      }),
      ...(nodesWithoutSlots(this.#ledger).length > 0 ? { lacksSlots: true } : {}),
      ...(leftMs > 0 ? { recoveringMs: Math.ceil(leftMs) } : {}),
    }
  }

  /**
   * For how long this node, or a node below it, may not know yet which attempts run and which nodes build below it; 0
   * or less when all of them know.
   */
  #recoveringMs(): number {
    const { nodes, moment } = this.#ledger
    let untilMs = this.#recoveringUntilMs
    for (const { connected, recoveringUntilMs } of nodes.values())
      if (connected) untilMs = Math.max(untilMs, recoveringUntilMs - HOP_MS)
    return untilMs - moment.nowMs
  }

  /** The machine is named only if it is not this node. */
  #runnerOf({ runner }: Relayed): { runner?: NodeRef } {
    return runner === undefined || runner.peerId === this.#ledger.selfId ? {} : { runner }
  }

  #running(relayed: Relayed): RunningAttempt {
    const { id, phase, phases, waitsFor, fetched, node, reserved } = relayed
    return {
      attempt: id,
      phase,
      phases,
      ...(waitsFor === undefined ? {} : { waitsFor }),
      ...(fetched === undefined ? {} : { fetched }),
      ...this.#runnerOf(relayed),
      ...(reserved === NOTHING ? {} : { held: reserved }),
      ...(node?.connected === false
        ? { awayMs: Math.max(1, Math.round(this.#ledger.moment.nowMs - node.disconnectedAtMs)) }
        : {}),
    }
  }
}
