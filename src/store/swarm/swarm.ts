/**
 * One blob's swarm: executes the effects of `SwarmStateMachine` over the members' links. A complete node stays as long as any
 * member is incomplete.
 */
import type { Clock, Timer } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import type { Chunk, ChunkList } from '../../wire/blobs/chunk-list.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { SwarmPeerConnection, SwarmMessage } from '../cas/swarm-handler.ts'
import { ChunkSet } from './chunk-set.ts'
import {
  SwarmStateMachine,
  type ChunkAnnouncement,
  type SwarmEffect,
} from './swarm-state-machine.ts'

/** A join counts as refused after this long without a response. */
const JOIN_MS = 5_000

type Seeking = Extract<SwarmEffect, { type: 'ask' | 'cancel' | 'drop' | 'join' }>

/** The download side of a swarm, implemented in fetch/chunk-round.ts. */
export interface SwarmDownloader {
  carry(effect: Seeking): void
  /** Called after each update of the swarm's state, to check for completion or failure. */
  look(): void
}

interface Joining {
  readonly link: SwarmPeerConnection
  /** Number of chunks that had been received when the join message was sent. */
  readonly toldCount: number
  readonly timer: Timer
}

export class Swarm {
  readonly core: SwarmStateMachine
  readonly list: ChunkList
  readonly #listDigest: Digest
  readonly #clock: Clock
  readonly #onIdle: (swarm: Swarm) => void
  readonly #links = new Map<string, SwarmPeerConnection>()
  readonly #joining = new Map<string, Joining>()
  /** The peers that seed the blob, each with the list of this node's neighbours that was last sent to it. */
  readonly #seeds = new Map<string, string | undefined>()
  #downloader: SwarmDownloader | undefined
  #timer: Timer | undefined
  #isStepping = false
  #isEnded = false

  /** `onIdle` is called when the swarm ends, normally once this node and all members are complete. */
  constructor(
    deps: { readonly clock: Clock; readonly random: Random },
    options: {
      readonly list: ChunkList
      readonly listDigest: Digest
      readonly have: ChunkSet
      readonly onIdle: (swarm: Swarm) => void
    },
  ) {
    const { list, listDigest, have, onIdle } = options
    const lengths = list.chunks.map(({ length }) => length)
    this.core = new SwarmStateMachine(deps, { lengths, have })
    this.list = list
    this.#listDigest = listDigest
    this.#clock = deps.clock
    this.#onIdle = onIdle
  }

  get isJoining(): boolean {
    return this.#joining.size > 0
  }

  linkOf(peerId: string): SwarmPeerConnection | undefined {
    return this.#links.get(peerId)
  }

  /** Attaches a download, which keeps the swarm alive. On disposal the swarm ends if the blob is incomplete. */
  seek(downloader: SwarmDownloader): Disposable {
    this.#downloader = downloader
    return {
      [Symbol.dispose]: () => {
        this.#downloader = undefined
        if (this.core.have.isFull) this.step()
        else this.end()
      },
    }
  }

  join(link: SwarmPeerConnection): void {
    // The peer may have joined us while the link was opening.
    if (this.core.hasMember(link.peerId)) return
    const { digest, size } = this.list
    const timer = this.#clock.setTimer(JOIN_MS, () => this.#refused(link.peerId))
    this.#joining.set(link.peerId, { link, toldCount: this.core.gainedCount, timer })
    const bitmap = this.core.have.toBytes()
    link.tell({ type: 'join', digest, size, list: this.#listDigest, bitmap })
  }

  receive(message: SwarmMessage, from: SwarmPeerConnection): void {
    switch (message.type) {
      case 'join':
        this.#onJoin(message, from)
        break
      case 'bits': {
        const { bitmap, added = [] } = message
        this.#onBits(bitmap === undefined ? { added } : { bitmap: new Uint8Array(bitmap) }, from)
        break
      }
      case 'neighbours':
        if (message.peers !== undefined) this.core.setNeighbours(from.peerId, message.peers)
        else if (this.#joining.has(from.peerId)) this.#seeds.set(from.peerId, undefined)
        break
      case 'leave':
        if (this.#joining.has(from.peerId)) this.#refused(from.peerId)
        this.#forget(from.peerId)
    }
    this.step()
  }

  #onJoin(message: Extract<SwarmMessage, { type: 'join' }>, from: SwarmPeerConnection): void {
    const { peerId } = from
    const { digest, size } = this.list
    // Chunks can be exchanged only if size and chunk list match.
    const isSame = message.list === this.#listDigest && message.size === size
    const has = isSame ? ChunkSet.fromBytes(this.core.have.size, message.bitmap) : undefined
    // A peer that rejoins has lost our earlier announcements.
    this.#forget(peerId)
    const toldCount = this.#joined(peerId)?.toldCount
    const isTaken =
      has !== undefined && this.core.addMember(peerId, has, toldCount, this.#clock.nowMs())
    if (isTaken && this.core.isSeed) from.tell({ type: 'neighbours', digest })
    if (isTaken) this.#links.set(peerId, from)
    else from.tell({ type: 'leave', digest })
  }

  #onBits(bits: ChunkAnnouncement, from: SwarmPeerConnection): void {
    const { peerId } = from
    const nowMs = this.#clock.nowMs()
    const joining = this.#joined(peerId)
    if (joining !== undefined) {
      const shown = new ChunkSet(this.core.have.size)
      if (this.core.addMember(peerId, shown, joining.toldCount, nowMs))
        this.#links.set(peerId, joining.link)
    }
    if (this.core.hasMember(peerId)) this.core.heard(peerId, bits, nowMs)
    else from.tell({ type: 'leave', digest: this.list.digest })
  }

  /** Removes and returns the pending join for a peer. */
  #joined(peerId: string): Joining | undefined {
    const joining = this.#joining.get(peerId)
    joining?.timer.cancel()
    this.#joining.delete(peerId)
    return joining
  }

  #refused(peerId: string): void {
    this.#joined(peerId)
    this.core.refused(peerId, this.#clock.nowMs())
    this.step()
  }

  linkEnded(link: SwarmPeerConnection): void {
    if (this.#joining.get(link.peerId)?.link === link) this.#refused(link.peerId)
    if (this.#links.get(link.peerId) !== link) return
    this.#forget(link.peerId)
    this.step()
  }

  #forget(peerId: string): void {
    this.core.remove(peerId, this.#clock.nowMs())
    this.#links.delete(peerId)
  }

  /** Drops a peer that sent invalid data. */
  ban(peerId: string): void {
    this.core.ban(peerId, this.#clock.nowMs())
    this.#links.get(peerId)?.tell({ type: 'leave', digest: this.list.digest })
    this.#links.delete(peerId)
  }

  mayGive(peerId: string, offset: number, length: number): boolean {
    const { chunks } = this.list
    for (let at = chunkAt(chunks, offset); (chunks[at]?.offset ?? Infinity) < offset + length; at++)
      if (!this.core.mayGive(peerId, at)) return false
    return true
  }

  /** Records a member's request, which always covers whole chunks. */
  asked(peerId: string, offset: number, length: number): void {
    if (!this.core.hasMember(peerId)) return
    for (const chunk of this.#endingIn(offset, length)) this.core.asked(peerId, chunk)
  }

  /** Records that a byte range was sent to the peer. A chunk counts as sent with its last byte. */
  sent(peerId: string, offset: number, length: number): void {
    if (!this.core.hasMember(peerId)) return
    for (const chunk of this.#endingIn(offset, length))
      this.core.sent(peerId, chunk, this.#clock.nowMs())
    this.step()
  }

  *#endingIn(offset: number, length: number): Generator<number> {
    const { chunks } = this.list
    for (let at = chunkAt(chunks, offset); ; at++) {
      const chunk = chunks[at]
      if (chunk === undefined || chunk.offset + chunk.length > offset + length) return
      yield at
    }
  }

  /** Announces all local chunks to every member again. */
  tellAll(): void {
    this.core.tellAll()
    this.step()
  }

  /** Executes the due effects of the swarm's state machine, and schedules its next run. */
  step(): void {
    if (this.#isStepping || this.#isEnded) return
    this.#isStepping = true
    for (const effect of this.core.step(this.#clock.nowMs())) this.#carry(effect)
    this.#tellSeeds()
    this.#isStepping = false
    this.#downloader?.look()
    this.#timer?.cancel()
    if (this.#downloader === undefined && this.core.have.isFull && this.core.memberCount === 0) {
      this.end()
      return
    }
    const nowMs = this.#clock.nowMs()
    const dueAtMs = this.core.nextDeadlineMs(nowMs)
    this.#timer =
      dueAtMs === undefined
        ? undefined
        : this.#clock.setTimer(Math.max(1, dueAtMs - nowMs), () => this.step())
  }

  #tellSeeds(): void {
    if (this.#seeds.size === 0) return
    const peers = [...this.#links.keys(), ...this.#joining.keys()]
      .filter((id) => !this.#seeds.has(id))
      .toSorted()
    const text = peers.join()
    for (const [id, told] of this.#seeds) {
      const link = this.#links.get(id)
      if (link === undefined || told === text) continue
      this.#seeds.set(id, text)
      link.tell({ type: 'neighbours', digest: this.list.digest, peers })
    }
  }

  #carry(effect: SwarmEffect): void {
    const { digest } = this.list
    switch (effect.type) {
      case 'bits':
        this.#links.get(effect.to)?.tell({ type: 'bits', digest, ...wireBits(effect.bits) })
        return
      case 'leave':
        this.#links.get(effect.to)?.tell({ type: 'leave', digest })
        this.#links.delete(effect.to)
        return
      case 'drop':
        this.#links.get(effect.neighbour)?.tell({ type: 'leave', digest })
        this.#links.delete(effect.neighbour)
        this.#downloader?.carry(effect)
        return
      case 'ask':
      case 'cancel':
      case 'join':
        this.#downloader?.carry(effect)
    }
  }

  /** Leaves the swarm and notifies all members. Idempotent. */
  end(): void {
    if (this.#isEnded) return
    this.#isEnded = true
    this.#timer?.cancel()
    for (const { timer } of this.#joining.values()) timer.cancel()
    for (const link of this.#links.values()) link.tell({ type: 'leave', digest: this.list.digest })
    this.#onIdle(this)
  }
}

function wireBits(
  bits: ChunkAnnouncement,
): { added: number[] } | { bitmap: Uint8Array<ArrayBuffer> } {
  return 'added' in bits ? { added: [...bits.added] } : { bitmap: bits.bitmap }
}

function chunkAt(chunks: readonly Chunk[], offset: number): number {
  let [low, high] = [0, chunks.length - 1]
  while (low < high) {
    const middle = (low + high + 1) >> 1
    if ((chunks[middle]?.offset ?? Infinity) <= offset) low = middle
    else high = middle - 1
  }
  return low
}
