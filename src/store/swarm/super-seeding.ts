/**
 * Super-seeding: a node that had all of a blob before the swarm began offers each chunk to one neighbour, and offers no
 * chunk twice before all were offered once. So it sends little more than one copy of the blob, however many nodes want it
 * (simulated in test/sim/swarm.test.ts). Pure.
 *
 * A single neighbour is offered everything at once. A chunk whose holders have left is offered again. Once every chunk is
 * out, each group of neighbours that cannot reach the others, as behind NAT, gets a copy of its own. Neighbours report whom
 * they reach; for broken links, a timeout shows it.
 */
import { randomFraction, type Random } from '../../base/random.ts'
import { ChunkSet } from './chunk-set.ts'
import { chunkRequestSizeFor } from './picker.ts'

/** Bounds on the window of bytes offered to a neighbour but not yet taken. The window is twice what was last taken. */
const AHEAD_UNITS_MIN = 1
const AHEAD_BYTES_MAX = 32 * 1024 * 1024
const CROWD = 16
/** A neighbour counts as isolated if it gets nothing from other peers for this long, although they have chunks for it. */
const ISOLATED_MS = 5_000
/** Shorter isolation timeout for a neighbour that never got a chunk from others, once all chunks are offered. */
const NEVER_CONNECTED_MS = 750
/** Chunks that a neighbour does not take within this time are offered to others. */
const UNTAKEN_MS = 5_000

interface Viewer {
  /** Chunks that the neighbour has; `shown` holds those offered to it in addition. */
  readonly has: ChunkSet
  readonly shown: ChunkSet
  /** Chunks that this node sent to the neighbour; any others came from other peers. */
  readonly sent: ChunkSet
  aheadBytes: number
  aheadBytesMax: number
  takenBytes: number
  seesAll: boolean
  /** When the neighbour last gained a chunk: from anywhere, and from another peer. */
  grewAtMs: number
  grewElsewhereAtMs: number
  /** Whether the neighbour has received a chunk from another neighbour. */
  isConnected: boolean
  /** The neighbour's own peers; undefined until it has reported them. */
  neighbours: readonly string[] | undefined
  /** When the neighbour gained its first chunk in this swarm. */
  firstGrewAtMs: number | undefined
}

export type ChunkOffer = { readonly added: number[] } | { readonly set: ChunkSet }

export class SuperSeeding {
  readonly #random: Random
  readonly #lengths: readonly number[]
  readonly #sizeBytes: number
  /** Minimum number of bytes offered to a neighbour; sized for a large swarm, since more nodes may still join. */
  readonly #unitBytes: number
  readonly #viewers = new Map<string, Viewer>()
  /** Per chunk, the number of neighbours that have it or were offered it. */
  readonly #out: Uint16Array
  #unseenBytes: number
  /** Whether a neighbour left with the complete blob. Others may still reach it, so all chunks count as distributed. */
  #wasTakenWhole = false

  constructor(deps: { readonly random: Random }, options: { readonly lengths: readonly number[] }) {
    this.#random = deps.random
    this.#lengths = options.lengths
    this.#unseenBytes = options.lengths.reduce((sum, length) => sum + length, 0)
    this.#sizeBytes = this.#unseenBytes
    this.#unitBytes = chunkRequestSizeFor(this.#sizeBytes, CROWD)
    this.#out = new Uint16Array(options.lengths.length)
  }

  add(id: string, has: ChunkSet, nowMs: number): void {
    const size = this.#lengths.length
    const viewer: Viewer = {
      has: new ChunkSet(size),
      shown: new ChunkSet(size),
      sent: new ChunkSet(size),
      aheadBytes: 0,
      aheadBytesMax: AHEAD_UNITS_MIN * this.#unitBytes,
      takenBytes: 0,
      seesAll: false,
      grewAtMs: nowMs,
      grewElsewhereAtMs: nowMs,
      isConnected: false,
      neighbours: undefined,
      firstGrewAtMs: undefined,
    }
    this.#viewers.set(id, viewer)
    for (const chunk of has) {
      viewer.has.add(chunk)
      this.#count(chunk, 1)
    }
  }

  remove(id: string): void {
    const viewer = this.#viewers.get(id)
    if (viewer === undefined) return
    this.#viewers.delete(id)
    if (viewer.has.isFull) this.#wasTakenWhole = true
    for (let chunk = 0; chunk < this.#lengths.length; chunk++)
      if (viewer.has.has(chunk) || viewer.shown.has(chunk)) this.#count(chunk, -1)
  }

  setNeighbours(id: string, peers: readonly string[]): void {
    const viewer = this.#viewers.get(id)
    if (viewer !== undefined) viewer.neighbours = peers
  }

  /** Returns all peers reachable from a neighbour; undefined if one is unknown or does not report its own peers. */
  #groupOf(viewer: Viewer): Viewer[] | undefined {
    // Breadth-first search: set iteration also visits elements added during the loop.
    const group = new Set([viewer])
    for (const { neighbours } of group) {
      if (neighbours === undefined) return undefined
      for (const id of neighbours) {
        const other = this.#viewers.get(id)
        if (other === undefined) return undefined
        group.add(other)
      }
    }
    return [...group]
  }

  /** Records that the neighbour announced the chunk. */
  has(id: string, chunk: number, nowMs: number): void {
    const viewer = this.#viewers.get(id)
    if (viewer === undefined || !viewer.has.add(chunk)) return
    viewer.grewAtMs = nowMs
    viewer.firstGrewAtMs ??= nowMs
    if (!viewer.sent.has(chunk)) {
      viewer.grewElsewhereAtMs = nowMs
      // Assume another neighbour sent the chunk only if one has it: it may also have come from this node over HTTP.
      viewer.isConnected ||= this.#viewers
        .values()
        .some((other) => other !== viewer && other.has.has(chunk))
    }
    if (!viewer.shown.delete(chunk)) this.#count(chunk, 1)
    else if (!viewer.sent.has(chunk)) this.#take(viewer, chunk)
  }

  #take(viewer: Viewer, chunk: number): void {
    viewer.aheadBytes -= this.#lengths[chunk] ?? 0
    viewer.takenBytes += this.#lengths[chunk] ?? 0
  }

  /** Records a request from a neighbour that was offered everything, so the chunk is not offered to others. */
  asked(id: string, chunk: number): void {
    const viewer = this.#viewers.get(id)
    if (viewer?.seesAll !== true || !this.#lacks(viewer, chunk)) return
    viewer.shown.add(chunk)
    viewer.aheadBytes += this.#lengths[chunk] ?? 0
    this.#count(chunk, 1)
  }

  /** Records that the chunk was sent; the neighbour may not announce it for a while. */
  sent(id: string, chunk: number, nowMs: number): void {
    const viewer = this.#viewers.get(id)
    if (viewer === undefined || !viewer.sent.add(chunk)) return
    viewer.grewAtMs = nowMs
    if (viewer.shown.has(chunk)) this.#take(viewer, chunk)
  }

  mayGive(id: string, chunk: number): boolean {
    const viewer = this.#viewers.get(id)
    return (
      viewer === undefined || viewer.seesAll || viewer.shown.has(chunk) || viewer.has.has(chunk)
    )
  }

  /** Whether the neighbour was sent all that it was last offered, and so waits for more. */
  isUsedUp(id: string): boolean {
    const viewer = this.#viewers.get(id)
    return (
      viewer !== undefined &&
      viewer.aheadBytes <= 0 &&
      (this.#unseenBytes > 0 || viewer.takenBytes > 0)
    )
  }

  /** Returns the chunks to offer the neighbour now; undefined if there is nothing new. */
  next(id: string, nowMs: number): ChunkOffer | undefined {
    const viewer = this.#viewers.get(id)
    if (viewer === undefined || viewer.has.isFull) return undefined
    if (this.#isAlone()) {
      if (viewer.seesAll) return undefined
      viewer.seesAll = true
      return { set: ChunkSet.full(this.#lengths.length) }
    }
    const added = this.#show(viewer, nowMs)
    if (viewer.seesAll) {
      // Other neighbours have joined, so withdraw the offer of the whole blob.
      viewer.seesAll = false
      const set = new ChunkSet(this.#lengths.length)
      for (const chunk of [...viewer.has, ...viewer.shown]) set.add(chunk)
      return { set }
    }
    return added.length === 0 ? undefined : { added }
  }

  /** Returns when `next` should be called again if no message arrives. */
  nextDeadlineMs(nowMs: number): number | undefined {
    const waits = [...this.#viewers.values()].filter(({ has }) => !has.isFull)
    if (waits.length < 2) return undefined
    return nowMs + NEVER_CONNECTED_MS / 3
  }

  #isAlone(): boolean {
    let incomplete = 0
    for (const { has } of this.#viewers.values()) if (!has.isFull) incomplete++
    return incomplete === 1
  }

  #show(viewer: Viewer, nowMs: number): number[] {
    if (viewer.aheadBytes > 0 && nowMs - viewer.grewAtMs >= UNTAKEN_MS) this.#giveUp(viewer)
    if (viewer.aheadBytes > viewer.aheadBytesMax / 2) return []
    const isAllOut = this.#unseenBytes === 0 || this.#wasTakenWhole
    const group = this.#isIsolated(viewer, nowMs)
      ? [viewer]
      : isAllOut
        ? this.#groupOf(viewer)
        : undefined
    if (viewer.takenBytes > 0) {
      const base = viewer.aheadBytes <= 0 ? viewer.aheadBytesMax : 0
      viewer.aheadBytesMax = Math.min(AHEAD_BYTES_MAX, 2 * Math.max(base, viewer.takenBytes))
      viewer.takenBytes = 0
    }
    const share = group === undefined ? this.#unseenBytes / this.#viewers.size : Infinity
    const aheadBytesMax = Math.max(this.#unitBytes, Math.min(viewer.aheadBytesMax, share))
    const added: number[] = []
    const runBytes = Math.min(
      aheadBytesMax,
      chunkRequestSizeFor(this.#sizeBytes, this.#viewers.size),
    )
    while (viewer.aheadBytes < aheadBytesMax) {
      const run = this.#nextRun(viewer, group, runBytes)
      if (run.length === 0) break
      for (const chunk of run) {
        viewer.shown.add(chunk)
        viewer.aheadBytes += this.#lengths[chunk] ?? 0
        this.#count(chunk, 1)
        added.push(chunk)
      }
    }
    return added
  }

  #isIsolated(viewer: Viewer, nowMs: number): boolean {
    const waitMs = viewer.isConnected || this.#unseenBytes > 0 ? ISOLATED_MS : NEVER_CONNECTED_MS
    if (nowMs - viewer.grewElsewhereAtMs < waitMs) return false
    for (const { has, firstGrewAtMs } of this.#viewers.values())
      if (nowMs - (firstGrewAtMs ?? nowMs) >= waitMs)
        for (const chunk of has) if (!viewer.has.has(chunk)) return true
    return false
  }

  /** Picks adjacent chunks not yet offered; for peers cut off from the swarm, the rarest chunks that they all lack. */
  #nextRun(viewer: Viewer, group: readonly Viewer[] | undefined, bytesMax: number): number[] {
    const members = group ?? [viewer]
    const isLacking = (chunk: number): boolean => members.every((one) => this.#lacks(one, chunk))
    const salt = Math.floor(randomFraction(this.#random) * this.#lengths.length)
    let best: number | undefined
    let bestOut = group === undefined ? 1 : Infinity
    for (let step = 0; step < this.#lengths.length && bestOut > 0; step++) {
      const chunk = (step + salt) % this.#lengths.length
      if (this.#outOf(chunk) >= bestOut || !isLacking(chunk)) continue
      best = chunk
      bestOut = this.#outOf(chunk)
    }
    if (best === undefined) return []
    const run: number[] = []
    let bytes = 0
    for (let chunk = best; chunk < this.#lengths.length; chunk++) {
      bytes += this.#lengths[chunk] ?? 0
      const isAlike = this.#outOf(chunk) <= bestOut && isLacking(chunk)
      if (run.length > 0 && (bytes > bytesMax || !isAlike)) break
      run.push(chunk)
    }
    return run
  }

  #lacks(viewer: Viewer, chunk: number): boolean {
    return !viewer.has.has(chunk) && !viewer.shown.has(chunk)
  }

  #outOf(chunk: number): number {
    return (this.#out[chunk] ?? 0) + (this.#wasTakenWhole ? 1 : 0)
  }

  /** Withdraws the offers that a neighbour has not taken. */
  #giveUp(viewer: Viewer): void {
    for (const chunk of [...viewer.shown]) {
      if (viewer.sent.has(chunk)) continue
      viewer.shown.delete(chunk)
      this.#count(chunk, -1)
    }
    viewer.aheadBytes = 0
    viewer.aheadBytesMax = AHEAD_UNITS_MIN * this.#unitBytes
  }

  #count(chunk: number, by: number): void {
    const before = this.#out[chunk] ?? 0
    const after = before + by
    this.#out[chunk] = after
    if (before === 0) this.#unseenBytes -= this.#lengths[chunk] ?? 0
    if (after === 0) this.#unseenBytes += this.#lengths[chunk] ?? 0
  }
}
