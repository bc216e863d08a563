/**
 * Decides which chunks to request from which swarm neighbour. Pure: the caller supplies time and does the I/O.
 *
 * While any neighbour is incomplete, it picks rarest first with random ties, as BitTorrent does. If all are complete,
 * it requests long sequential runs, which cost no more than one stream and can be hashed as they arrive.
 */
import { randomFraction, type Random } from '../../base/random.ts'
import type { ChunkSet } from './chunk-set.ts'
import { DownloadProgress, type SourceActivity } from '../fetch/progress.ts'

const ASKS_PER_NEIGHBOUR_MAX = 2
/** Bounds on a rarest-first request. Small blobs and large swarms use smaller requests, so that chunks spread quickly. */
const UNIT_BYTES_MAX = 2 * 1024 * 1024
const UNIT_BYTES_MIN = 128 * 1024
const UNITS_PER_NEIGHBOUR = 16
/**
 * Size of a sequential request, doubling from MIN to MAX. It starts small because bytes in flight are sent twice if
 * more nodes join. Two requests of maximum size fill a CAS link's window.
 */
const RUN_BYTES_MIN = 1024 * 1024
const RUN_BYTES_MAX = 4 * 1024 * 1024
/** With this few chunks left, each is also requested from a second neighbour, and the slower request is cancelled. */
const ENDGAME_CHUNKS = 8
/** Unless few chunks are left, a request is duplicated to an idle neighbour only after pending this long. */
const SLOW_MS = 2_000
const ASKS_PER_CHUNK_MAX = 2
const QUIET_MS_MAX = 30_000
/** Number of consecutive stalls or failures after which a neighbour is dropped. */
const FAILURES_MAX = 3

/** A `member` announces its chunks. A `source` is assumed to have all, and is used for those that members lack. */
type NeighbourKind = 'member' | 'source'

export type ChunkRequestEffect =
  | {
      readonly type: 'ask'
      readonly to: string
      readonly ask: number
      readonly first: number
      readonly count: number
    }
  | {
      readonly type: 'cancel'
      readonly to: string
      readonly ask: number
      readonly stallMessage: string | undefined
    }
  /** The caller must remove this unusable neighbour. */
  | { readonly type: 'drop'; readonly neighbour: string; readonly why: string }

export type ChunkRequestOutcome = 'done' | 'refused' | 'failed'

interface Ask {
  readonly first: number
  readonly count: number
  readonly startedAtMs: number
  /** Number of chunks that the neighbour had announced when the request was sent. */
  readonly reportCount: number
}
interface Supplier {
  readonly kind: NeighbourKind
  readonly has: ChunkSet
  readonly asks: Map<number, Ask>
  /** Incremented for each chunk that the supplier announces. */
  reportCount: number
  runBytes: number
  progress: DownloadProgress
  quietUntilMs: number
  failures: number
}

export function chunkRequestSizeFor(sizeBytes: number, neighbourCount: number): number {
  return Math.min(
    UNIT_BYTES_MAX,
    Math.max(UNIT_BYTES_MIN, sizeBytes / (UNITS_PER_NEIGHBOUR * neighbourCount)),
  )
}

export class ChunkPicker {
  readonly #random: Random
  readonly #lengths: readonly number[]
  readonly #sizeBytes: number
  /** Local chunks. `SwarmStateMachine` updates this shared set before calling `got`. */
  readonly #have: ChunkSet
  readonly #suppliers = new Map<string, Supplier>()
  /** Per chunk, the number of pending requests, and of members that have it. */
  readonly #asked: Uint8Array
  readonly #holders: Uint16Array
  /** Missing chunks that had no pending request when `step` began; narrows the search for each neighbour. */
  #unasked: number[] = []
  readonly #effects: ChunkRequestEffect[] = []
  #lastAsk = 0

  constructor(
    deps: { readonly random: Random },
    options: { readonly lengths: readonly number[]; readonly have: ChunkSet },
  ) {
    this.#random = deps.random
    this.#lengths = options.lengths
    this.#have = options.have
    this.#sizeBytes = options.lengths.reduce((sum, length) => sum + length, 0)
    this.#asked = new Uint8Array(options.lengths.length)
    this.#holders = new Uint16Array(options.lengths.length)
  }

  /** Adds a supplier, taking ownership of `has`. */
  add(id: string, kind: NeighbourKind, has: ChunkSet, nowMs: number): void {
    const supplier: Supplier = {
      kind,
      has,
      asks: new Map(),
      reportCount: 0,
      runBytes: RUN_BYTES_MIN,
      progress: new DownloadProgress(this.#sizeBytes, nowMs),
      quietUntilMs: nowMs,
      failures: 0,
    }
    this.#suppliers.set(id, supplier)
    if (kind === 'member') for (const chunk of has) bump(this.#holders, chunk, 1)
  }

  get supplierCount(): number {
    return this.#suppliers.size
  }

  remove(id: string): void {
    const supplier = this.#suppliers.get(id)
    if (supplier === undefined) return
    for (const ask of supplier.asks.keys()) this.#cancel(id, supplier, ask)
    if (supplier.kind === 'member') for (const chunk of supplier.has) bump(this.#holders, chunk, -1)
    this.#suppliers.delete(id)
  }

  /** Records that supplier `id` has `chunk`. */
  learn(id: string, chunk: number): void {
    const supplier = this.#suppliers.get(id)
    if (supplier === undefined) return
    supplier.reportCount++
    if (supplier.has.add(chunk)) bump(this.#holders, chunk, 1)
  }

  /** Replaces a supplier's announced chunks. Pending requests are unaffected. */
  replace(id: string, has: ChunkSet): void {
    const supplier = this.#suppliers.get(id)
    if (supplier === undefined) return
    for (let chunk = 0; chunk < has.size; chunk++)
      if (has.has(chunk)) this.learn(id, chunk)
      else this.#unlearn(supplier, chunk)
  }

  #unlearn(supplier: Supplier, chunk: number): void {
    if (supplier.has.delete(chunk) && supplier.kind === 'member') bump(this.#holders, chunk, -1)
  }

  progress(id: string, nowMs: number, activity: SourceActivity): void {
    this.#suppliers.get(id)?.progress.note(activity, nowMs)
  }

  /** Records a received chunk, and cancels requests that are now redundant. */
  got(chunk: number, from: string): void {
    const giver = this.#suppliers.get(from)
    if (giver !== undefined) giver.failures = 0
    if ((this.#asked[chunk] ?? 0) <= 1) return // There is no duplicate request to cancel.
    for (const [id, supplier] of this.#suppliers)
      for (const [number, ask] of supplier.asks) {
        const holdsIt = chunk >= ask.first && chunk < ask.first + ask.count
        if (id !== from && holdsIt && this.#missingOf(ask).length === 0)
          this.#cancel(id, supplier, number)
      }
  }

  /** Records the end of a request. `refused` means that the supplier will not send the remaining chunks now. */
  ended(id: string, number: number, outcome: ChunkRequestOutcome, nowMs: number): void {
    const supplier = this.#suppliers.get(id)
    const ask = supplier?.asks.get(number)
    if (supplier === undefined || ask === undefined) return
    this.#forget(supplier, number, ask)
    if (outcome === 'done') supplier.runBytes = Math.min(RUN_BYTES_MAX, 2 * supplier.runBytes)
    if (outcome === 'failed') this.#noteFailure(id, supplier, nowMs, 'failed')
    if (outcome !== 'refused') return
    if (supplier.kind === 'source') this.#drop(id, 'does not have it')
    // Ignore a possibly stale refusal: chunk announcements use another connection, and one may be newer.
    if (supplier.reportCount !== ask.reportCount) return
    for (const chunk of this.#missingOf(ask)) this.#unlearn(supplier, chunk)
  }

  step(nowMs: number): ChunkRequestEffect[] {
    for (const [id, supplier] of this.#suppliers) this.#watch(id, supplier, nowMs)
    const usable = [...this.#suppliers].filter(([, { quietUntilMs }]) => quietUntilMs <= nowMs)
    const isEverywhere = usable.every(([, { has }]) => has.isFull)
    const membersCanGive = usable.some(([, { kind, has }]) => kind === 'member' && has.count > 0)
    this.#unasked = this.#wanted()
    const start = Math.floor(randomFraction(this.#random) * usable.length)
    const turns = [...usable.slice(start), ...usable.slice(0, start)]
    for (let hasAsked = true; hasAsked;) {
      hasAsked = false
      for (const [id, supplier] of turns) {
        if (supplier.asks.size >= ASKS_PER_NEIGHBOUR_MAX) continue
        const run = isEverywhere
          ? this.#front(supplier)
          : this.#rarest(supplier, supplier.kind === 'source' && membersCanGive)
        const again = run ?? this.#again(supplier, nowMs)
        if (again === undefined) continue
        this.#ask(id, supplier, again, nowMs)
        hasAsked = true
      }
    }
    return this.#effects.splice(0)
  }

  /** Returns when `step` must next run if no event occurs. */
  nextDeadlineMs(nowMs: number): number | undefined {
    let deadlineMs: number | undefined
    const due = (atMs: number): void => {
      deadlineMs = Math.min(deadlineMs ?? Infinity, atMs)
    }
    for (const { asks, progress, quietUntilMs } of this.#suppliers.values()) {
      if (quietUntilMs > nowMs) due(quietUntilMs)
      if (asks.size > 0) due(progress.stallsAtMs)
      // A request that is pending this long may be duplicated to another neighbour.
      for (const { startedAtMs } of asks.values())
        if (startedAtMs + SLOW_MS > nowMs) due(startedAtMs + SLOW_MS)
    }
    return deadlineMs
  }

  #watch(id: string, supplier: Supplier, nowMs: number): void {
    if (supplier.asks.size === 0 || nowMs < supplier.progress.stallsAtMs) return
    const { stallMessage } = supplier.progress
    for (const number of supplier.asks.keys()) this.#cancel(id, supplier, number, stallMessage)
    this.#noteFailure(id, supplier, nowMs, stallMessage)
  }

  #noteFailure(id: string, supplier: Supplier, nowMs: number, why: string): void {
    supplier.failures++
    supplier.quietUntilMs = nowMs + Math.min(QUIET_MS_MAX, 1000 * 2 ** supplier.failures)
    if (supplier.failures >= FAILURES_MAX) this.#drop(id, why)
  }

  #drop(neighbour: string, why: string): void {
    this.remove(neighbour)
    this.#effects.push({ type: 'drop', neighbour, why })
  }

  #ask(to: string, supplier: Supplier, { first, count }: ChunkRun, nowMs: number): void {
    const ask = ++this.#lastAsk
    if (supplier.asks.size === 0) supplier.progress = new DownloadProgress(this.#sizeBytes, nowMs)
    supplier.asks.set(ask, { first, count, startedAtMs: nowMs, reportCount: supplier.reportCount })
    for (let chunk = first; chunk < first + count; chunk++) bump(this.#asked, chunk, 1)
    this.#effects.push({ type: 'ask', to, ask, first, count })
  }

  #cancel(to: string, supplier: Supplier, number: number, stallMessage?: string): void {
    const ask = supplier.asks.get(number)
    if (ask === undefined) return
    this.#forget(supplier, number, ask)
    this.#effects.push({ type: 'cancel', to, ask: number, stallMessage })
  }

  #forget(supplier: Supplier, number: number, { first, count }: Ask): void {
    supplier.asks.delete(number)
    for (let chunk = first; chunk < first + count; chunk++) bump(this.#asked, chunk, -1)
  }

  #missingOf({ first, count }: ChunkRun): number[] {
    const missing: number[] = []
    for (let chunk = first; chunk < first + count; chunk++)
      if (!this.#have.has(chunk)) missing.push(chunk)
    return missing
  }

  #isWanted(chunk: number): boolean {
    return !this.#have.has(chunk) && this.#asked[chunk] === 0
  }

  #wanted(): number[] {
    const wanted: number[] = []
    for (let chunk = 0; chunk < this.#lengths.length; chunk++)
      if (this.#isWanted(chunk)) wanted.push(chunk)
    return wanted
  }

  #front(supplier: Supplier): ChunkRun | undefined {
    for (const first of this.#unasked)
      if (this.#isWanted(first)) return this.#extend(supplier, first, supplier.runBytes)
    return undefined
  }

  /** Picks a range of adjacent chunks that starts at the rarest wanted chunk that the supplier has. */
  #rarest(supplier: Supplier, onlyOrphans: boolean): ChunkRun | undefined {
    const salt = Math.floor(randomFraction(this.#random) * 2 ** 24)
    let best: number | undefined
    let bestHolders = onlyOrphans ? 1 : Infinity
    let bestTie = 0
    for (const chunk of this.#unasked) {
      const holders = this.#holders[chunk] ?? 0
      if (holders > bestHolders || !supplier.has.has(chunk) || !this.#isWanted(chunk)) continue
      const tie = mixed(chunk ^ salt)
      if (holders === bestHolders && tie <= bestTie) continue
      if (onlyOrphans && holders > 0) continue
      best = chunk
      bestHolders = holders
      bestTie = tie
    }
    return best === undefined
      ? undefined
      : this.#extend(supplier, best, chunkRequestSizeFor(this.#sizeBytes, this.#suppliers.size))
  }

  /** Extends a run over adjacent wanted chunks that are no more common than the first. */
  #extend(supplier: Supplier, first: number, bytesMax: number): ChunkRun {
    let bytes = this.#lengths[first] ?? 0
    let end = first + 1
    while (
      end < this.#lengths.length &&
      bytes + (this.#lengths[end] ?? 0) <= bytesMax &&
      supplier.has.has(end) &&
      this.#isWanted(end) &&
      (this.#holders[end] ?? 0) <= (this.#holders[first] ?? 0)
    ) {
      bytes += this.#lengths[end] ?? 0
      end++
    }
    return { first, count: end - first }
  }

  /** Picks a chunk to request redundantly: the last missing one of another supplier's slow request. */
  #again(supplier: Supplier, nowMs: number): ChunkRun | undefined {
    const isEndgame = this.#lengths.length - this.#have.count <= ENDGAME_CHUNKS
    if (!isEndgame && supplier.asks.size > 0) return undefined
    let found: { readonly chunk: number; readonly startedAtMs: number } | undefined
    for (const other of this.#suppliers.values()) {
      if (other === supplier) continue
      for (const ask of other.asks.values()) {
        if (!isEndgame && nowMs - ask.startedAtMs < SLOW_MS) continue
        if (found !== undefined && found.startedAtMs <= ask.startedAtMs) continue
        const chunk = this.#missingOf(ask).findLast(
          (one) => (this.#asked[one] ?? 0) < ASKS_PER_CHUNK_MAX && supplier.has.has(one),
        )
        if (chunk !== undefined) found = { chunk, startedAtMs: ask.startedAtMs }
      }
    }
    return found === undefined ? undefined : { first: found.chunk, count: 1 }
  }
}

export interface ChunkRun {
  readonly first: number
  readonly count: number
}

function bump(counts: Uint8Array | Uint16Array, chunk: number, by: number): void {
  counts[chunk] = (counts[chunk] ?? 0) + by
}

/** Hashes an integer with the MurmurHash3 finalizer. */
function mixed(value: number): number {
  let bits = Math.imul(value ^ (value >>> 16), 0x85ebca6b)
  bits = Math.imul(bits ^ (bits >>> 13), 0xc2b2ae35)
  return (bits ^ (bits >>> 16)) >>> 0
}
