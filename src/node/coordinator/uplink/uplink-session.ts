/**
 * One link to a parent, as a pure state machine: the messages to the parent, the handling of its messages, and loop
 * detection. `Uplink` runs it over the network; the simulator runs it in virtual time.
 */
import { BoundedMap } from '../../../base/bounded-map.ts'
import { FactsTeller } from '../../worker/facts-teller.ts'
import type { Event } from '../../../scheduler/state/events.ts'
import type { Below } from '../../../scheduler/state/members.ts'
import { sameEnvironments } from '../../../scheduler/match/same-environments.ts'
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import {
  BELOW_ITEMS_MAX,
  LEASE_MS,
  type DesiredMessage,
  type SyncMessage,
} from '../../../wire/work/work-messages.ts'

/** A subtree says what it could take at most this often. */
export const BUNDLE_PACE_MS = 20
/** A machine with leases that wait there says at most this often what has ended. */
const AHEAD_PACE_MS = 100
/** The same while so many leases wait for each of its processors, as only tiny jobs do. */
const FAR_AHEAD = { leasesEach: 8, paceMs: 200 }
/** How long a machine may wait before it tells of a new lease, or of the next phase of an attempt. */
const PROGRESS_MS = 100
/** The same while leases wait there: its jobs are short, and the next outcome takes the progress along. */
const AHEAD_PROGRESS_MS = 1_000
/** How long changes of the nodes below gather before the parent is told. */
export const BELOW_PACE_MS = 250
/** Without a parent for so long the node answers for what is submitted at and below it. */
export const CUT_OFF_MS = 15_000
/** Syncs whose sending times are remembered; an answer to an older one counts as one to the oldest. */
const SENT_MAX = 256

/** What a message of the parent means. */
export type Heard =
  | { readonly kind: 'orders'; readonly event: Event; readonly isOtherWay: boolean }
  /** This node lets go. */
  | { readonly kind: 'loop'; readonly reason: string }

type Told = { readonly record: PeerRecord; readonly parent: string }

const LOOP = 'a loop: '

/** Whether the link was closed for being part of a ring. */
export function isLoop(reason: string | null): boolean {
  return reason?.startsWith(LOOP) === true
}

/** Why the node must not have this parent; undefined when it may. Of two that would be below each other the smaller id is above. */
export function objection(
  scheduler: Scheduler,
  selfId: string,
  parent: { readonly peerId: string; readonly name: string },
): string | undefined {
  if (parent.peerId === selfId) return `${LOOP}this node is its own parent`
  const isBelow =
    scheduler.members.of(parent.peerId) !== undefined ||
    scheduler.nodes.get(parent.peerId)?.connected === true
  return isBelow && selfId < parent.peerId
    ? `${LOOP}${parent.name} is itself below this node`
    : undefined
}

/** The contents of a sync message, mostly as strings, so that two messages can be compared. */
interface Words {
  /** The state of the node and its room, without what is told only now and then. */
  readonly state: string
  readonly environments: SyncMessage['environments']
  readonly running: string
  readonly outcomes: readonly string[]
}

function wordsOf(message: SyncMessage): Words {
  const { seq: _seq, ackSeq: _ackSeq, facts: _facts, ...told } = message
  const { environments, running, finished, ...state } = told
  return {
    state: JSON.stringify(state),
    environments,
    running: JSON.stringify(running),
    outcomes: finished.map(({ attempt, outcome }) => `${attempt} ${outcome.kind}`),
  }
}

const isSameState = (a: Words, b: Words): boolean =>
  a.state === b.state && sameEnvironments(a.environments, b.environments)

export class UplinkSession {
  readonly parentId: string
  readonly #scheduler: Scheduler
  readonly #selfId: string
  #seq = 0
  /** When each sync was sent, by its number. */
  readonly #sentAtMs = new BoundedMap<number, number>(SENT_MAX)
  /** Nodes below that the parent was told of. */
  readonly #told = new Map<string, Told>()
  #hasToldWhole = false
  readonly #facts = new FactsTeller()
  /** Those above, as last said. */
  #way = ''
  /** The last sync message to the parent; undefined when the next one is to be sent in any case. */
  #said: Words | undefined
  /** When `sync` was called last. */
  #askedAtMs = Number.NEGATIVE_INFINITY
  /** Since when there is progress that the parent has not been told of. */
  #progressAtMs: number | undefined
  /** This node spoke for a subtree when it spoke last. */
  #isSubtree = false
  /** The processors that it offered then. */
  #cpus = 0

  constructor(scheduler: Scheduler, selfId: string, parentId: string) {
    this.#scheduler = scheduler
    this.#selfId = selfId
    this.parentId = parentId
  }

  /**
   * How long the next call of `sync` should wait; Infinity while there is nothing to tell. A single machine tells its
   * outcomes and its room at once, unless leases wait there, which keep it busy. What a subtree could take changes all
   * the time.
   */
  waitMs(nowMs: number): number {
    if (this.#isSubtree) return this.#askedAtMs + BUNDLE_PACE_MS - nowMs
    const aheadCount = this.#scheduler.leasesAhead.length
    const isAhead = aheadCount > 0
    const isFarAhead = aheadCount >= FAR_AHEAD.leasesEach * Math.max(1, this.#cpus)
    const paceMs = isFarAhead ? FAR_AHEAD.paceMs : AHEAD_PACE_MS
    const news = this.#news(nowMs)
    if (news === 'none') return Number.POSITIVE_INFINITY
    if (news === 'urgent') return this.#askedAtMs + (isAhead ? paceMs : 0) - nowMs
    this.#progressAtMs ??= nowMs
    return this.#progressAtMs + (isAhead ? AHEAD_PROGRESS_MS : PROGRESS_MS) - nowMs
  }

  #news(nowMs: number): 'none' | 'progress' | 'urgent' {
    const said = this.#said
    if (said === undefined) return 'urgent'
    const message = this.#scheduler.syncUp(this.#seq + 1, nowMs)
    if (message === undefined) return 'none'
    const now = wordsOf(message)
    if (isSameState(now, said) && new Set(now.outcomes).isSubsetOf(new Set(said.outcomes)))
      return now.running === said.running ? 'none' : 'progress'
    // Further changes until the message is due need no comparison.
    this.#said = undefined
    return 'urgent'
  }

  /** The parent is to hear what is, whether it has changed or not. */
  beat(): void {
    this.#said = undefined
  }

  /** The next message to the parent, which is sent now; undefined when it would tell nothing new. */
  sync(nowMs: number): SyncMessage | undefined {
    this.#askedAtMs = nowMs
    this.#progressAtMs = undefined
    const message = this.#scheduler.syncUp(this.#seq + 1, nowMs)
    if (message === undefined) return undefined
    this.#isSubtree = message.bundle !== undefined
    this.#cpus = message.capacity.cpus
    const said = wordsOf(message)
    const isSame = said.running === this.#said?.running && isSameState(said, this.#said)
    // Outcomes are repeated until they are acknowledged.
    if (isSame && said.outcomes.length === 0) return undefined
    this.#said = said
    this.#seq += 1
    this.#sentAtMs.set(this.#seq, nowMs)
    const { facts, ...words } = message
    const told = this.#facts.next(facts, this.#seq)
    return told === undefined ? words : { ...words, facts: told }
  }

  take(message: DesiredMessage, nowMs: number): Heard {
    this.#facts.heard(message.ackSeq)
    const told = message.ancestors ?? []
    const at = told.findIndex(({ peerId }) => peerId === this.#selfId)
    const ancestors = at === -1 ? told : told.slice(0, at)
    if (at !== -1 && ancestors.every(({ peerId }) => this.#selfId < peerId)) {
      const names = ancestors.map(({ name }) => name).join(' -> ')
      return { kind: 'loop', reason: `${LOOP}this node -> ${names} -> this node` }
    }
    const way = ancestors.map(({ peerId }) => peerId).join()
    const isOtherWay = way !== this.#way
    this.#way = way
    // Somebody else lets go of the ring that this node is in, who must hear of it: those above are passed on.
    const orders =
      at === -1 ? message : { ...message, ancestors, grants: [], drains: [], slotOrders: [] }
    const sentAtMs = this.#sentAt(message.ackSeq, nowMs)
    return {
      kind: 'orders',
      event: { type: 'orders', peerId: this.parentId, message: orders, sentAtMs },
      isOtherWay,
    }
  }

  /** When the sync that the parent had taken in was sent; one that is not known any more is an old one. */
  #sentAt(seq: number, nowMs: number): number {
    return this.#sentAtMs.get(seq) ?? nowMs - LEASE_MS
  }

  /** What the parent does not know yet of the nodes below; undefined when that is nothing. */
  below(): Below | undefined {
    const now = this.#below()
    const added = [...now].filter(([peerId, { record, parent }]) => {
      const told = this.#told.get(peerId)
      return told?.record !== record || told.parent !== parent
    })
    const gone = [...this.#told.keys()]
      .filter((peerId) => !now.has(peerId))
      .slice(0, BELOW_ITEMS_MAX)
    if (this.#hasToldWhole && added.length === 0 && gone.length === 0) return undefined
    return {
      isWhole: !this.#hasToldWhole,
      added: added.slice(0, BELOW_ITEMS_MAX).map(([, node]) => node),
      gone,
      // Nodes further below are listed by the node above them alone.
      forgotten: gone.filter(
        (peerId) =>
          this.#told.get(peerId)?.parent === this.#selfId && !this.#scheduler.nodes.has(peerId),
      ),
    }
  }

  /** The parent has taken that in. */
  toldBelow({ added, gone }: Below): void {
    this.#hasToldWhole = true
    for (const node of added) this.#told.set(node.record.peerId, node)
    for (const peerId of gone) this.#told.delete(peerId)
  }

  /** The parent knows that this node, or one below it, is there: before that it takes no result of it. */
  isKnownAbove(peerId: string): boolean {
    return this.#hasToldWhole && (peerId === this.#selfId || this.#told.has(peerId))
  }

  #below(): Map<string, Told> {
    const below = new Map<string, Told>()
    for (const { peerId, connected, record } of this.#scheduler.nodes.values())
      if (connected && peerId !== this.#selfId) below.set(peerId, { record, parent: this.#selfId })
    for (const { record, parent } of this.#scheduler.members.all)
      if (!below.has(record.peerId)) below.set(record.peerId, { record, parent })
    return below
  }
}
