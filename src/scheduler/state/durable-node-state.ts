/** Journaled node state: drains, CPU overrides, quarantines, revocations, and jobs during which nodes crashed. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { JournalRecord, NodeRef } from '../../wire/work/journal-records.ts'
import { CA_STATEMENTS_MAX } from '../../wire/trust/trust-fact.ts'
import { DRAINS_MAX, NODE_CPU_OVERRIDES_MAX } from '../../wire/work/work-messages.ts'

const QUARANTINES_MAX = 10_000
/** Maximum number of jobs with recorded node crashes; the oldest is evicted. */
const KILLERS_MAX = 10_000
/** Maximum number of node crashes recorded per job; later ones are ignored. */
const DEATHS_MAX = 8

/** An operator override for the nodes that match a selector. */
export interface NodeOverride {
  readonly id: string
  readonly selector: string
  readonly reason: string
  readonly by: string
  readonly atWall: number
}

/** An override that stops matching nodes from accepting new jobs. */
export interface Drain extends NodeOverride {
  readonly deadlineWall: number | null
  /** Sequence number of the journal record. The drain is sent to nodes only once that is synced. */
  readonly factSeq: number
}

/** An override of the number of CPUs that matching nodes offer to builds. */
export interface NodeCpuOverride extends NodeOverride {
  readonly cpus: number
  readonly untilWall: number | null
  /** Sequence number of the journal record. The override is sent to nodes only once that is synced. */
  readonly factSeq: number
}

export interface QuarantineEntry {
  readonly node: NodeRef
  readonly reason: string
  readonly isOutOfSpace?: boolean | undefined
  /** Number of consecutive quarantines; each doubles the duration. */
  readonly times: number
  readonly forMs: number
  readonly atWall: number
}

export interface NodeCrash {
  readonly attempt: string
  readonly node: NodeRef
  readonly atWall: number
}

export type NodeRevokedRecord = Extract<JournalRecord, { type: 'revoked' }>

type NodeFact = Extract<
  JournalRecord,
  {
    type:
      | 'drained'
      | 'undrained'
      | 'slotted'
      | 'unslotted'
      | 'quarantined'
      | 'pardoned'
      | 'killed'
      | 'revoked'
  }
>

export class DurableNodeState {
  /** Drains by id, oldest first. */
  readonly drains = new Map<string, Drain>()
  /** CPU count overrides by selector, oldest first. */
  readonly slots = new Map<string, NodeCpuOverride>()
  /** Quarantines by peer id. */
  readonly quarantines = new BoundedMap<string, QuarantineEntry>(QUARANTINES_MAX)
  /** Node crashes by the key of the job that was running. */
  readonly deaths = new BoundedMap<Digest, readonly NodeCrash[]>(KILLERS_MAX)
  /** Revocations by peer id. They are permanent. */
  readonly revoked = new BoundedMap<string, NodeRevokedRecord>(CA_STATEMENTS_MAX)

  evolve(fact: NodeFact, factSeq: number): void {
    switch (fact.type) {
      case 'drained':
        for (const { id, selector } of [...this.drains.values()])
          if (selector === fact.selector) this.drains.delete(id)
        if (this.drains.size < DRAINS_MAX) this.drains.set(fact.id, { ...fact, factSeq })
        return
      case 'undrained':
        for (const { id, selector } of [...this.drains.values()])
          if (selector === fact.selector) this.drains.delete(id)
        return
      case 'slotted':
        this.slots.delete(fact.selector)
        if (this.slots.size < NODE_CPU_OVERRIDES_MAX)
          this.slots.set(fact.selector, { ...fact, factSeq })
        return
      case 'unslotted':
        this.slots.delete(fact.selector)
        return
      case 'quarantined':
        this.quarantines.setNewest(fact.node.peerId, fact)
        return
      case 'pardoned':
        this.quarantines.delete(fact.node)
        return
      case 'killed': {
        const { key, attempt, node, atWall } = fact
        const before = this.deaths.get(key) ?? []
        if (before.length >= DEATHS_MAX) return
        this.deaths.set(key, [...before, { attempt, node, atWall }])
        return
      }
      case 'revoked':
        this.revoked.set(fact.node.peerId, fact)
        return
    }
  }

  /** Clears the job's recorded node crashes, after it succeeds or a user retries it. */
  forgive(key: Digest): void {
    this.deaths.delete(key)
  }

  /** Removes a recorded crash, because the node turned out to be still running the attempt. */
  survived(key: Digest, attempt: string): void {
    const left = (this.deaths.get(key) ?? []).filter((death) => death.attempt !== attempt)
    if (left.length === 0) this.deaths.delete(key)
    else this.deaths.set(key, left)
  }

  /** Whether journal compaction must keep the record. */
  needs(fact: NodeFact): boolean {
    switch (fact.type) {
      case 'drained': {
        const now = this.drains.get(fact.id)
        return now?.deadlineWall === fact.deadlineWall && now.reason === fact.reason
      }
      case 'slotted':
        return this.slots.get(fact.selector)?.id === fact.id
      case 'quarantined':
        return this.quarantines.get(fact.node.peerId)?.atWall === fact.atWall
      case 'killed':
        return this.deaths.get(fact.key)?.some(({ attempt }) => attempt === fact.attempt) === true
      case 'revoked':
        return this.revoked.get(fact.node.peerId)?.sinceWall === fact.sinceWall
      case 'undrained':
      case 'unslotted':
      case 'pardoned':
        return false
    }
  }
}
