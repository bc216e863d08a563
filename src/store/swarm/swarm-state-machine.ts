/**
 * The state machine of one node in one blob's swarm. Pure: it receives messages and time, and `step` returns effects.
 * swarm.ts executes them; test/sim/swarm.test.ts simulates hundreds of nodes.
 *
 * A node that starts with the whole blob is a seed and offers chunks sparingly (super-seeding.ts); other nodes announce
 * every chunk. Complete nodes stay to serve incomplete ones.
 */
import { randomFraction, type Random } from '../../base/random.ts'
import { PeerCandidates } from './peer-candidates.ts'
import { ChunkSet } from './chunk-set.ts'
import { ChunkPicker, type ChunkRequestEffect, type ChunkRequestOutcome } from './picker.ts'
import { SuperSeeding } from './super-seeding.ts'
import type { SourceActivity } from '../fetch/progress.ts'

/** Maximum number of members that a node exchanges chunks with; rejected peers retry later. */
const NEIGHBOURS_MAX = 16
/** The pause between two reports of new chunks to one member grows with the number of members, up to `TELL_MS`. */
const TELL_MS_PER_MEMBER = 30
const TELL_MS = 250

/** A chunk announcement: either the newly available chunks, or the full set. */
export type ChunkAnnouncement =
  | { readonly added: readonly number[] }
  | { readonly bitmap: Uint8Array<ArrayBuffer> }

export type SwarmEffect =
  | ChunkRequestEffect
  /** Request to join a peer. The caller reports the outcome with `addMember`, `refused` or `ban`. */
  | { readonly type: 'join'; readonly to: string }
  | { readonly type: 'bits'; readonly to: string; readonly bits: ChunkAnnouncement }
  /** Notify a peer that it has been removed as a member. */
  | { readonly type: 'leave'; readonly to: string }

interface Member {
  /** Chunks that the member has announced. */
  readonly has: ChunkSet
  /** Number of received chunks announced to the member so far; undefined before the first announcement. */
  toldCount: number | undefined
  toldAtMs: number
}

export class SwarmStateMachine {
  readonly have: ChunkSet
  readonly #random: Random
  readonly #picker: ChunkPicker
  readonly #superSeeding: SuperSeeding | undefined
  readonly #peerCandidates = new PeerCandidates()
  readonly #members = new Map<string, Member>()
  /** Pending notifications to peers that were removed from the swarm. */
  readonly #left: SwarmEffect[] = []
  /** Received chunks, in arrival order. */
  readonly #gained: number[] = []

  /** Takes ownership of `have`. */
  constructor(
    deps: { readonly random: Random },
    options: { readonly lengths: readonly number[]; readonly have: ChunkSet },
  ) {
    this.#random = deps.random
    this.have = options.have
    this.#picker = new ChunkPicker(deps, options)
    this.#superSeeding = options.have.isFull ? new SuperSeeding(deps, options) : undefined
  }

  get memberCount(): number {
    return this.#members.size
  }

  get gainedCount(): number {
    return this.#gained.length
  }

  get isSeed(): boolean {
    return this.#superSeeding !== undefined
  }

  /** Records the peers, other than seeds, with which a member exchanges chunks. */
  setNeighbours(id: string, peers: readonly string[]): void {
    this.#superSeeding?.setNeighbours(id, peers)
  }

  hasMember(id: string): boolean {
    return this.#members.has(id)
  }

  /** Adds a candidate peer. */
  know(id: string): void {
    this.#peerCandidates.know(id)
  }

  /** Records a failed join. */
  refused(id: string, nowMs: number): void {
    this.#peerCandidates.refused(id, nowMs)
  }

  /** Removes a peer that sent invalid data, and never joins it again. */
  ban(id: string, nowMs: number): void {
    this.remove(id, nowMs)
    this.#peerCandidates.forbid(id)
  }

  /** Adds a member; returns false if full. `toldCount` is how many received chunks the join message announced. */
  addMember(id: string, has: ChunkSet, toldCount: number | undefined, nowMs: number): boolean {
    // Both peers may have joined each other simultaneously.
    this.remove(id, nowMs)
    if (this.#members.size >= NEIGHBOURS_MAX && !this.#makeRoom(nowMs)) {
      this.#peerCandidates.refused(id, nowMs)
      return false
    }
    this.#peerCandidates.taken(id)
    this.#members.set(id, { has, toldCount, toldAtMs: nowMs - TELL_MS })
    this.#picker.add(id, 'member', has, nowMs)
    this.#superSeeding?.add(id, has, nowMs)
    return true
  }

  /**
   * Evicts a random member for a newcomer, so that early nodes do not form a closed group. Seeds never evict, since
   * they would have to offer that member's chunks again.
   */
  #makeRoom(nowMs: number): boolean {
    const ids = [...this.#members.keys()]
    const id = ids[Math.floor(randomFraction(this.#random) * ids.length)]
    if (id === undefined || this.#superSeeding !== undefined) return false
    this.remove(id, nowMs)
    this.#left.push({ type: 'leave', to: id })
    return true
  }

  /** Returns whether the member offers every chunk. */
  showsAll(id: string): boolean {
    return this.#members.get(id)?.has.isFull === true
  }

  /** Adds a source that has the whole blob and exchanges no announcements. */
  addSource(id: string, nowMs: number): void {
    this.#picker.add(id, 'source', ChunkSet.full(this.have.size), nowMs)
  }

  /** Removes a peer that left or disconnected. */
  remove(id: string, nowMs: number): void {
    this.#picker.remove(id)
    this.#superSeeding?.remove(id)
    if (this.#members.delete(id)) this.#peerCandidates.refused(id, nowMs)
  }

  /** Applies a member's announcement. Throws MESH0210 if the bitmap does not fit the blob. */
  heard(id: string, bits: ChunkAnnouncement, nowMs: number): void {
    const member = this.#members.get(id)
    if (member === undefined) return
    if ('bitmap' in bits) {
      const has = ChunkSet.fromBytes(this.have.size, bits.bitmap)
      // The member narrowed its offer and may not know which chunks we have, so announce them without delay.
      if (has.count < member.has.count) member.toldAtMs = nowMs - TELL_MS
      this.#picker.replace(id, has)
      if (this.#superSeeding !== undefined)
        for (const chunk of has) this.#superSeeding.has(id, chunk, nowMs)
    } else
      for (const chunk of bits.added) {
        this.#picker.learn(id, chunk)
        this.#superSeeding?.has(id, chunk, nowMs)
      }
  }

  /** Number of usable members and sources. */
  get supplierCount(): number {
    return this.#picker.supplierCount
  }

  /** Records that the supplier sent something. */
  progress(id: string, nowMs: number, activity: SourceActivity = 'data'): void {
    this.#picker.progress(id, nowMs, activity)
  }

  /** Records a verified chunk. Returns false for a duplicate. */
  got(chunk: number, from: string): boolean {
    const isNew = this.have.add(chunk)
    if (isNew) this.#gained.push(chunk)
    this.#picker.got(chunk, from)
    return isNew
  }

  ended(id: string, ask: number, outcome: ChunkRequestOutcome, nowMs: number): void {
    this.#picker.ended(id, ask, outcome, nowMs)
  }

  /** Records that the neighbour requested the chunk. */
  asked(id: string, chunk: number): void {
    this.#superSeeding?.asked(id, chunk)
  }

  sent(id: string, chunk: number, nowMs: number): void {
    this.#superSeeding?.sent(id, chunk, nowMs)
  }

  /** Returns whether the peer may download the chunk. Super-seeding restricts only neighbours. */
  mayGive(id: string, chunk: number): boolean {
    return this.have.has(chunk) && (this.#superSeeding?.mayGive(id, chunk) ?? true)
  }

  /** Schedules announcing the full list of local chunks to every peer in the swarm. */
  tellAll(): void {
    for (const member of this.#members.values()) member.toldCount = undefined
  }

  step(nowMs: number): SwarmEffect[] {
    const effects = this.#left.splice(0)
    if (!this.have.isFull) effects.push(...this.#seek(nowMs))
    for (const [id, member] of this.#members) {
      if (this.have.isFull && member.has.isFull) {
        this.remove(id, nowMs)
        effects.push({ type: 'leave', to: id })
      } else if (this.#mayTell(id, member, nowMs)) {
        const bits = this.#newsFor(id, member, nowMs)
        if (bits === undefined) continue
        member.toldAtMs = nowMs
        member.toldCount = this.#gained.length
        effects.push({ type: 'bits', to: id, bits })
      }
    }
    return effects
  }

  #seek(nowMs: number): SwarmEffect[] {
    const effects: SwarmEffect[] = this.#picker.step(nowMs)
    for (const effect of effects) if (effect.type === 'drop') this.remove(effect.neighbour, nowMs)
    const isMember = (id: string): boolean => this.#members.has(id)
    for (const to of this.#peerCandidates.next(isMember, this.#members.size, nowMs))
      effects.push({ type: 'join', to })
    return effects
  }

  get #tellMs(): number {
    return Math.min(TELL_MS, TELL_MS_PER_MEMBER * this.#members.size)
  }

  /** Rate-limits chunk announcements to a peer, except the first, or if the peer got all chunks offered to it. */
  #mayTell(id: string, { toldCount, toldAtMs }: Member, nowMs: number): boolean {
    return (
      toldCount === undefined ||
      nowMs - toldAtMs >= this.#tellMs ||
      this.#superSeeding?.isUsedUp(id) === true
    )
  }

  /** Returns when `step` must next run if no event occurs. */
  nextDeadlineMs(nowMs: number): number | undefined {
    const deadlines = [
      this.have.isFull ? undefined : this.#picker.nextDeadlineMs(nowMs),
      this.have.isFull ? undefined : this.#peerCandidates.nextDeadlineMs(nowMs),
      this.#superSeeding?.nextDeadlineMs(nowMs),
    ]
    for (const { toldCount, toldAtMs } of this.#members.values())
      if (this.#superSeeding !== undefined || toldCount !== this.#gained.length)
        if (toldAtMs + this.#tellMs > nowMs) deadlines.push(toldAtMs + this.#tellMs)
    const due = deadlines.filter((atMs) => atMs !== undefined)
    return due.length === 0 ? undefined : Math.min(...due)
  }

  #newsFor(id: string, { toldCount }: Member, nowMs: number): ChunkAnnouncement | undefined {
    if (this.#superSeeding !== undefined) {
      const shown = this.#superSeeding.next(id, nowMs)
      if (shown !== undefined && 'set' in shown) return { bitmap: shown.set.toBytes() }
      // Always respond to a join, even with nothing to offer.
      return shown ?? (toldCount === undefined ? { added: [] } : undefined)
    }
    if (toldCount === this.#gained.length) return undefined
    const added = toldCount === undefined ? undefined : this.#gained.slice(toldCount)
    // Send the shorter form: a chunk index takes up to five bytes, a bitmap one bit per chunk.
    return added === undefined || added.length > this.have.size / 32
      ? { bitmap: this.have.toBytes() }
      : { added }
  }
}
