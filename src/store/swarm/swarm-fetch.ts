/**
 * The download side of a swarm: joins peers, adds plain sources as needed, runs chunk requests and verifies each chunk.
 *
 * A peer that sends a bad chunk is dropped at once, but penalized only after the whole blob is verified, since a forged
 * chunk list would make honest peers look corrupt.
 */
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { FEATURE_SWARM } from '../../wire/blobs/cas-messages.ts'
import {
  RangeUnsupportedError,
  SourceError,
  STALL_TIMEOUT_MS,
  type BlobSource,
} from '../blob-source.ts'
import { streamFromSources } from '../fetch/source-race.ts'
import type { SourceHealth } from '../fetch/source-health.ts'
import { asSourceError, SourceQueue } from '../fetch/source-queue.ts'
import type { PartialBlob } from '../partial/partial-blobs.ts'
import type { BulkConnection } from '../bulk/bulk-connection.ts'
import { WeightedSemaphore } from '../byte-window.ts'
import { hashingMsMax } from '../keep-alives.ts'
import { awaitWithTimeout } from '../stall-limit.ts'
import { ChunkStreamSplitter } from './chunk-cutter.ts'
import type { ChunkRequestOutcome, ChunkRun } from './picker.ts'
import type { SwarmDownloader, Swarm } from './swarm.ts'
import type { SwarmEffect } from './swarm-core.ts'
import type { SwarmPeer, SwarmPeers } from './swarm-peer.ts'

/** Maximum number of non-swarm sources used concurrently. */
const SOURCES_MAX = 4
/** More sources are added after this long without data; after STALL_TIMEOUT_MS if the swarm has members. */
const HEDGE_MS = 250
const SLOW_BYTES_PER_S = 64 * 1024
const SLOW_AFTER_MS = 2_000
const LOOK_MS = 250
/** The fetch fails after this long without data, once no sources are left. */
const STUCK_MS = 10_000
/** Maximum number of chunks being verified and written concurrently. */
const WRITES_MAX = 8
/** First and later intervals of peer discovery, which also announces that this node is still in the swarm. */
const PEERS_FIRST_MS = 2_000
const PEERS_MS = 30_000
/** If this many peers send bad chunks, the chunk list is assumed to be wrong. */
const LIARS_MAX = 3

export interface SwarmFetchDeps extends SwarmPeers {
  readonly clock: Clock
  readonly log: Logger
  readonly health: SourceHealth
}

export interface SwarmFetchOptions {
  /** Groups of sources; each is queried only if the earlier ones are not enough. */
  readonly stages: readonly (() => Promise<readonly BlobSource[]>)[]
  readonly signal: AbortSignal
  readonly onBytes: (source: BlobSource, byteCount: number) => void
}

export type SwarmOutcome = 'done' | 'no sources' | 'list is wrong'

/** Neighbours that sent a bad chunk, with their sources. They are excluded from all rounds of the fetch. */
export type CorruptPeers = Map<string, readonly BlobSource[]>

export class SwarmFetch implements SwarmDownloader {
  readonly #deps: SwarmFetchDeps
  readonly #swarm: Swarm
  readonly #partial: PartialBlob
  readonly #options: SwarmFetchOptions
  readonly #leaving = new AbortController()
  readonly #signal: AbortSignal
  readonly #ended = Promise.withResolvers<SwarmOutcome>()
  readonly #peers = new Map<string, SwarmPeer>()
  /** Active non-swarm sources by name. */
  readonly #sources = new Map<string, BlobSource>()
  readonly #liars: CorruptPeers
  readonly #asks = new Map<number, AbortController>()
  readonly #writeRoom = new WeightedSemaphore({ bytesMax: WRITES_MAX })
  readonly #splitter: ChunkStreamSplitter
  /** The sender of each chunk being written. */
  readonly #writing = new Map<number, string>()
  #stages: SwarmFetchOptions['stages']
  /** Known sources that are not in use yet. */
  #reserve: BlobSource[] = []
  /** Sources of peers that could not be joined, which are used as plain sources instead. */
  readonly #ordinary = new Set<BlobSource>()
  /** Sources without range support, used only if the others are not enough. */
  readonly #onlyWhole = new Set<BlobSource>()
  /** Whether the sequential fallback is running. It may first resend known bytes, which do not count as progress. */
  #isInOrder = false
  readonly #outcomes = new Map<BlobSource, ChunkRequestOutcome>()
  /** Number of pending joins and lookups that may still find a source of chunks. */
  #pendingCount = 0
  #isOpening = false
  #progressAtMs: number
  #openedAtMs: number
  #paceAtMs: number
  #paceBytes = 0
  /** When a keep-alive last excused the lack of progress. */
  #excusedAtMs = -Infinity
  #timer: Timer | undefined
  #peersTimer: Timer | undefined

  constructor(
    deps: SwarmFetchDeps,
    parts: { readonly swarm: Swarm; readonly partial: PartialBlob; readonly liars: CorruptPeers },
    options: SwarmFetchOptions,
  ) {
    this.#deps = deps
    this.#swarm = parts.swarm
    this.#partial = parts.partial
    this.#liars = parts.liars
    this.#options = options
    this.#stages = options.stages
    this.#signal = AbortSignal.any([options.signal, this.#leaving.signal])
    this.#progressAtMs = this.#openedAtMs = this.#paceAtMs = deps.clock.nowMs()
    this.#splitter = new ChunkStreamSplitter(deps, parts.partial.list.chunks)
  }

  /** Runs the fetch. Throws the signal's reason, or MESH0503 on a full disk. */
  async run(): Promise<SwarmOutcome> {
    const { signal } = this.#options
    const onAbort = (): void => this.#ended.reject(signal.reason)
    signal.addEventListener('abort', onAbort, { once: true })
    using stack = new DisposableStack()
    // Writing one chunk also completes its duplicates.
    const onChunk = (chunk: number): void => {
      const { core } = this.#swarm
      if (!core.have.has(chunk)) core.got(chunk, this.#writing.get(chunk) ?? '')
    }
    stack.use(this.#partial.onChunk(onChunk))
    for (const liar of this.#liars.keys()) this.#swarm.ban(liar)
    stack.use(this.#swarm.seek(this))
    try {
      if (signal.aborted) onAbort()
      this.#watch()
      void this.#findPeers(PEERS_FIRST_MS)
      void this.#open()
      return await this.#ended.promise
    } finally {
      signal.removeEventListener('abort', onAbort)
      this.#timer?.cancel()
      this.#peersTimer?.cancel()
      this.#leaving.abort(new Error('the swarm is done'))
    }
  }

  /** Credits good sources and bans bad ones. Call only once the blob is verified; until then the chunk list may be wrong. */
  judge(): void {
    const { health, clock, log } = this.#deps
    for (const [source, outcome] of this.#outcomes) if (outcome === 'done') health.noteHit(source)
    for (const [neighbour, sources] of this.#liars) {
      for (const source of sources)
        health.note(source, 'wrong', clock.nowMs(), 'sent a wrong chunk')
      log.warn({ source: neighbour }, 'source sent wrong bytes and was banned')
    }
  }

  carry(effect: Parameters<SwarmDownloader['carry']>[0]): void {
    switch (effect.type) {
      case 'ask':
        void this.#ask(effect)
        return
      case 'cancel':
        this.#asks.get(effect.ask)?.abort(new Error('another one was faster'))
        return
      case 'drop':
        this.#sources.delete(effect.neighbour)
        this.#deps.log.debug({ source: effect.neighbour, why: effect.why }, 'neighbour was left')
        return
      case 'join':
        void this.#pending(this.#join(effect.to))
    }
  }

  look(): void {
    const { core } = this.#swarm
    if (core.have.isFull) this.#ended.resolve('done')
    else if (this.#liars.size >= LIARS_MAX) this.#ended.resolve('list is wrong')
    else if (this.#asks.size === 0 && core.supplierCount === 0 && this.#pendingCount === 0)
      void this.#open()
  }

  /** Tracks a join or lookup that may find a new source of chunks. */
  async #pending(work: Promise<unknown>): Promise<void> {
    this.#pendingCount++
    await work.finally(() => this.#pendingCount--)
    this.#swarm.step()
  }

  /** Periodically checks progress, and adds sources if it is too slow. */
  #watch(): void {
    const { clock } = this.#deps
    const dueMs = clock.nowMs() + LOOK_MS
    this.#timer = clock.setTimer(LOOK_MS, () => {
      const nowMs = clock.nowMs()
      // Do not count event loop delay as source silence.
      const lateMs = nowMs - dueMs
      this.#progressAtMs += lateMs
      this.#openedAtMs += lateMs
      this.#paceAtMs += lateMs
      const idleMs = nowMs - Math.max(this.#progressAtMs, this.#openedAtMs)
      const patienceMs = this.#swarm.core.memberCount > 0 ? STALL_TIMEOUT_MS : HEDGE_MS
      let isSlow = false
      if (nowMs - this.#paceAtMs >= SLOW_AFTER_MS) {
        isSlow = this.#paceBytes * 1000 < SLOW_BYTES_PER_S * (nowMs - this.#paceAtMs)
        this.#paceAtMs = nowMs
        this.#paceBytes = 0
      }
      if (idleMs >= patienceMs || isSlow) void this.#open()
      const silentMs = nowMs - Math.max(this.#progressAtMs, this.#excusedAtMs)
      if (silentMs >= STUCK_MS && this.#isExhausted && !this.#isInOrder)
        this.#ended.resolve('no sources')
      this.#watch()
    })
  }

  get #isExhausted(): boolean {
    return this.#reserve.length === 0 && this.#stages.length === 0 && !this.#isOpening
  }

  /** Activates more sources. Fails the fetch if none are left and no supplier remains. */
  async #open(): Promise<void> {
    if (this.#isOpening) return
    if (this.#isExhausted) {
      if (this.#onlyWhole.size > 0) return this.#pending(this.#fetchInOrder())
      const { core, isJoining } = this.#swarm
      const isAlone = this.#asks.size === 0 && core.supplierCount === 0
      if (isAlone && !isJoining && this.#pendingCount === 0) this.#ended.resolve('no sources')
      return
    }
    this.#isOpening = true
    this.#openedAtMs = this.#deps.clock.nowMs()
    try {
      let taken = this.#takeIn()
      for (; taken === 0 && this.#stages.length > 0; taken = this.#takeIn()) {
        const [stage, ...rest] = this.#stages
        this.#stages = rest
        this.#reserve = this.#ordered((await stage?.()) ?? [])
      }
    } catch (error) {
      this.#ended.reject(error)
    } finally {
      this.#isOpening = false
    }
    this.#swarm.step()
  }

  #ordered(sources: readonly BlobSource[]): BlobSource[] {
    const { health, clock } = this.#deps
    const nowMs = clock.nowMs()
    const { first, last } = health.inOrder(sources, nowMs)
    return [...first, ...last].filter((source) => !health.isBanned(source, nowMs))
  }

  /** Starts using known but unused sources, up to the limit, and returns how many. */
  #takeIn(): number {
    let taken = 0
    while (this.#sources.size < SOURCES_MAX) {
      const source = this.#reserve.shift()
      if (source === undefined) break
      const peer = this.#ordinary.has(source) ? undefined : this.#deps.peerOf(source)
      if (peer === undefined ? this.#takeSource(source) : this.#addCandidate(peer)) taken++
    }
    return taken
  }

  #takeSource(source: BlobSource): boolean {
    if (this.#sources.has(source.name) || this.#liars.has(source.name)) return false
    this.#sources.set(source.name, source)
    this.#swarm.core.addSource(source.name, this.#deps.clock.nowMs())
    return true
  }

  #addCandidate(peer: SwarmPeer): boolean {
    if (this.#peers.has(peer.peerId) || this.#liars.has(peer.peerId)) return false
    this.#peers.set(peer.peerId, peer)
    this.#swarm.core.know(peer.peerId)
    return true
  }

  async #findPeers(againAfterMs: number): Promise<void> {
    const { clock, findPeers, log } = this.#deps
    const find = async (): Promise<void> => {
      try {
        for (const peer of await findPeers(this.#partial.ref, { signal: this.#signal }))
          this.#addCandidate(peer)
      } catch (error) {
        if (!this.#signal.aborted) log.debug({ err: error }, 'peers could not be located')
      }
    }
    await this.#pending(find())
    if (this.#signal.aborted) return
    this.#peersTimer = clock.setTimer(againAfterMs, () => void this.#findPeers(PEERS_MS))
  }

  async #join(peerId: string): Promise<void> {
    const peer = this.#peers.get(peerId)
    const { core } = this.#swarm
    const { clock, log } = this.#deps
    try {
      const link = await peer?.link(this.#signal)
      const late = (): Error =>
        new SourceError('stalled', `said nothing for ${STALL_TIMEOUT_MS / 1000} s`)
      const takesPart =
        link !== undefined &&
        (await awaitWithTimeout(clock, link.supports(FEATURE_SWARM), STALL_TIMEOUT_MS, late))
      if (this.#signal.aborted) return
      if (takesPart) {
        void link.bulk()
        return this.#swarm.join(link)
      }
      core.ban(peerId, clock.nowMs())
    } catch (error) {
      if (this.#signal.aborted) return
      log.debug({ err: error, peer: peerId }, 'peer could not be joined')
      core.refused(peerId, clock.nowMs())
    }
    // The peer lacks swarm support, is reachable only by HTTP, or is slow. Keep it in reserve, since as a plain source
    // it would send the whole blob.
    const [source] = peer?.hasAll === true ? peer.sources : []
    if (source === undefined || this.#ordinary.has(source)) return
    this.#ordinary.add(source)
    this.#reserve.unshift(source)
    if (core.memberCount === 0) void this.#open()
  }

  async #ask(effect: Extract<SwarmEffect, { type: 'ask' }>): Promise<void> {
    const { to, ask } = effect
    const controller = new AbortController()
    this.#asks.set(ask, controller)
    const signal = AbortSignal.any([this.#signal, controller.signal])
    try {
      const outcome = await this.#fetchRun(to, effect, signal)
      if (!signal.aborted) this.#swarm.core.ended(to, ask, outcome, this.#deps.clock.nowMs())
    } catch (error) {
      if (!signal.aborted) this.#ended.reject(error)
    } finally {
      this.#asks.delete(ask)
    }
    this.#swarm.step()
  }

  /** Fetches adjacent chunks over the first working route to the neighbour. Throws only errors fatal to the fetch. */
  async #fetchRun(to: string, run: ChunkRun, signal: AbortSignal): Promise<ChunkRequestOutcome> {
    const { health } = this.#deps
    let outcome: ChunkRequestOutcome = 'refused'
    const link = this.#swarm.linkOf(to)
    const bulk = await link?.bulk()
    for (const source of link !== undefined && bulk !== undefined
      ? [link.source]
      : this.#waysTo(to)) {
      try {
        outcome = await (bulk === undefined
          ? this.#fetchFrom(source, to, run, signal)
          : this.#receive({ bulk, source, to }, run, signal))
        this.#noteOutcome(source, outcome)
        if (outcome === 'done') health.noteGood(source)
        return outcome
      } catch (error) {
        if (signal.aborted) return 'failed'
        if (error instanceof RangeUnsupportedError) {
          this.#onlyWhole.add(source)
          outcome = 'refused'
          continue
        }
        outcome = 'failed'
        if (this.#noteFailure(source, to, error) === 'wrong') return outcome
      }
    }
    return outcome
  }

  async #receive(
    {
      bulk,
      source,
      to,
    }: { readonly bulk: BulkConnection; readonly source: BlobSource; readonly to: string },
    { first, count }: ChunkRun,
    signal: AbortSignal,
  ): Promise<ChunkRequestOutcome> {
    let next = first
    const end = await this.#partial.receive(bulk, {
      first,
      count,
      signal,
      onProgress: ({ byteCount, chunkCount, isAdvancing }) => {
        if (isAdvancing) this.#noteBytes(source, to, byteCount)
        else if (!signal.aborted) this.#noteKeepAlive(to)
        for (const last = next + chunkCount; next < last; next++) this.#swarm.core.got(next, to)
        if (chunkCount > 0 && next < first + count) this.#swarm.step()
      },
    })
    // After a failure, the peer link opens another bulk connection or transfers the bytes itself.
    if (end.kind === 'failed' && !signal.aborted)
      return this.#fetchFrom(source, to, { first, count }, signal)
    if ('message' in end)
      throw new SourceError(end.kind === 'wrong' ? 'wrong' : 'failed', end.message)
    return end.kind
  }

  /** Fallback: streams the rest of the blob sequentially from the non-swarm sources. Never rejects. */
  async #fetchInOrder(): Promise<void> {
    const { clock, health, log } = this.#deps
    const { ref, list } = this.#partial
    this.#isInOrder = true
    const sources = [...this.#onlyWhole, ...this.#sources.values()]
    for (const name of this.#sources.keys()) this.#swarm.core.remove(name, clock.nowMs())
    this.#sources.clear()
    this.#onlyWhole.clear()
    const first = list.chunks.findIndex((_, chunk) => !this.#partial.has(chunk))
    let giver: BlobSource | undefined
    const bytes = streamFromSources(
      this.#deps,
      new SourceQueue({ health }, [async () => sources]),
      ref,
      {
        offsetBytes: list.chunks[first]?.offset ?? 0,
        mayMix: true,
        signal: this.#signal,
        onPiece: (source, byteCount) => {
          giver = source
          this.#noteBytes(source, source.name, byteCount)
        },
      },
    )
    try {
      await this.#writeAll(
        this.#splitter.cut(bytes, first, () => undefined),
        '',
        this.#signal,
      )
      if (giver !== undefined) this.#outcomes.set(giver, 'done')
    } catch (error) {
      if (this.#signal.aborted) return
      if (error instanceof MeshError && error.code !== 'MESH0501') this.#ended.reject(error)
      // A bad chunk may span several sources; the whole-blob fetch will find the culprit.
      log.debug({ err: error }, 'blob could not be had in order')
    } finally {
      this.#isInOrder = false
    }
  }

  /** Records a failure, and drops a neighbour that sent bad data. Rethrows fatal errors. */
  #noteFailure(source: BlobSource, to: string, error: unknown): SourceError['reason'] {
    const { health, clock, log } = this.#deps
    if (error instanceof MeshError) throw error
    const failure = asSourceError(error)
    const { reason, message } = failure
    const isNews = this.#noteOutcome(source, 'failed')
    if (reason === 'wrong') {
      this.#liars.set(to, [source, ...(this.#peers.get(to)?.sources ?? [])])
      this.#sources.delete(to)
      this.#swarm.ban(to)
      log.info({ source: source.name, err: error }, 'neighbour sent wrong bytes and was left')
      return 'wrong'
    }
    if (isNews) health.noteBroken(source, failure, clock.nowMs())
    else health.note(source, reason, clock.nowMs(), message)
    log.debug({ source: source.name, err: error }, 'neighbour broke off')
    return reason
  }

  /** Records an outcome and returns whether it changed. Chunk requests count as one blob request until a failure. */
  #noteOutcome(source: BlobSource, outcome: ChunkRequestOutcome): boolean {
    const before = this.#outcomes.get(source)
    this.#outcomes.set(source, outcome)
    if (before === undefined || (before === 'failed' && outcome !== 'failed'))
      this.#deps.health.noteAsked(source)
    return outcome !== before
  }

  #waysTo(id: string): BlobSource[] {
    const source = this.#sources.get(id)
    if (source !== undefined) return [source]
    const link = this.#swarm.linkOf(id)
    const sources = this.#swarm.core.showsAll(id) ? (this.#peers.get(id)?.sources ?? []) : []
    const ways = link === undefined ? sources : [...sources.slice(0, -1), link.source]
    // Try firewalled routes last: they take seconds to fail and would delay every request.
    const nowMs = this.#deps.clock.nowMs()
    const isClosed = (way: BlobSource): boolean => this.#deps.health.isClosed(way, nowMs)
    return [...ways.filter((way) => !isClosed(way)), ...ways.filter(isClosed)]
  }

  async #fetchFrom(
    source: BlobSource,
    to: string,
    run: ChunkRun,
    signal: AbortSignal,
  ): Promise<ChunkRequestOutcome> {
    const { chunks } = this.#partial.list
    const last = chunks[run.first + run.count - 1]
    let chunk = run.first
    while (chunk < run.first + run.count - 1 && this.#partial.has(chunk)) chunk++
    const offsetBytes = chunks[chunk]?.offset
    if (last === undefined || offsetBytes === undefined) return 'done'
    const lengthBytes = last.offset + last.length - offsetBytes
    const bytes = await source.fetch(this.#partial.ref, { offsetBytes, lengthBytes, signal })
    if (bytes === undefined) return 'refused'
    const onPiece = (byteCount: number, waitedMs: number): void => {
      this.#deps.health.noteBytes(source, byteCount, waitedMs)
      this.#noteBytes(source, to, byteCount)
    }
    chunk += await this.#writeAll(this.#splitter.cut(bytes, chunk, onPiece), to, signal)
    if (chunk < run.first + run.count) throw new SourceError('failed', `ended in chunk ${chunk}`)
    return 'done'
  }

  /** Verifies and writes chunks concurrently with the download. Returns their number. */
  async #writeAll(
    chunks: AsyncIterable<[number, Buffer]>,
    from: string,
    signal: AbortSignal,
  ): Promise<number> {
    const writes: Promise<void>[] = []
    try {
      for await (const [chunk, content] of chunks) {
        await this.#writeRoom.acquire(1, signal)
        const write = this.#write(chunk, content, from, signal)
        write.catch(() => undefined) // Avoid an unhandled rejection; the write is awaited below.
        writes.push(write)
      }
    } catch (error) {
      // Prefer a bad-chunk error over the transfer's error.
      await Promise.allSettled(writes)
      await Promise.all(writes)
      throw error
    }
    await Promise.all(writes)
    return writes.length
  }

  #noteBytes(source: BlobSource, from: string, byteCount: number): void {
    const nowMs = this.#deps.clock.nowMs()
    this.#progressAtMs = nowMs
    this.#paceBytes += byteCount
    this.#swarm.core.progress(from, nowMs)
    this.#options.onBytes(source, byteCount)
  }

  /** Keeps waiting for a holder that may still be hashing the blob. Other sources are added meanwhile. */
  #noteKeepAlive(from: string): void {
    const nowMs = this.#deps.clock.nowMs()
    if (nowMs - this.#progressAtMs > hashingMsMax(this.#partial.ref.size)) return
    this.#excusedAtMs = nowMs
    this.#swarm.core.progress(from, nowMs)
  }

  /** Writes a chunk, then releases its write slot and buffer. */
  async #write(chunk: number, bytes: Buffer, from: string, signal: AbortSignal): Promise<void> {
    try {
      if (this.#partial.has(chunk)) return
      this.#writing.set(chunk, from)
      const isRight = await this.#partial.write(chunk, bytes)
      signal.throwIfAborted()
      if (!isRight)
        throw new SourceError('wrong', `chunk ${chunk} has other bytes than its name says`)
    } finally {
      this.#writing.delete(chunk)
      this.#writeRoom.release(1)
      this.#splitter.giveBack(bytes)
    }
    this.#swarm.core.got(chunk, from)
    this.#swarm.step()
  }
}
