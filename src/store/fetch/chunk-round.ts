/**
 * One round of a download in chunks: it supplies the swarm with peers and plain sources, and runs the requests that the
 * swarm's picker chooses, until the blob is complete or no source is left.
 */
import type { Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { FEATURE_SWARM } from '../../wire/blobs/cas-messages.ts'
import { RangeUnsupportedError, SourceError, type BlobSource } from '../blob-source.ts'
import type { PartialBlob } from '../partial/partial-blobs.ts'
import type { ChunkRequestOutcome } from '../swarm/picker.ts'
import type { SwarmDownloader, Swarm } from '../swarm/swarm.ts'
import type { SwarmEffect } from '../swarm/swarm-state-machine.ts'
import type { SwarmPeer, SwarmPeers } from '../swarm/swarm-peer.ts'
import { ChunkTransfers, type ChunkTransfer } from './chunk-transfers.ts'
import type { Download } from './download.ts'
import { DownloadProgress, STALL_TIMEOUT_MS, type SourceActivity } from './progress.ts'
import { PACE_MS, SlowSourceDetector } from './slow-source-detector.ts'
import { asSourceError, SourceQueue } from './source-queue.ts'
import { streamFromSources } from './source-race.ts'
import { awaitUnlessStalled } from './stall-watch.ts'

/** Maximum number of non-swarm sources used concurrently. */
const SOURCES_MAX = 4
/** Measurement window for the rate of a swarm with members, which pause while they wait for chunks themselves. */
const SWARM_PACE_MS = 2_000
/** First and later intervals of peer discovery, which also announces that this node is still in the swarm. */
const PEERS_FIRST_MS = 2_000
const PEERS_MS = 30_000
/** If this many peers send bad chunks, the chunk list is assumed to be wrong. */
const SUSPECTS_MAX = 3

export type ChunkRoundOutcome = 'done' | 'no sources' | 'list is wrong'

export interface ChunkRoundDeps {
  readonly swarm: Swarm
  readonly peers: SwarmPeers
  readonly partial: PartialBlob
  readonly sourceQueue: SourceQueue
  /** Suppliers that sent a bad chunk, with their routes. They are excluded from all rounds of the download. */
  readonly suspects: Map<string, readonly BlobSource[]>
}

export class ChunkRound implements SwarmDownloader {
  readonly #download: Download
  readonly #swarm: Swarm
  readonly #swarmPeers: SwarmPeers
  readonly #partial: PartialBlob
  readonly #sourceQueue: SourceQueue
  readonly #transfers: ChunkTransfers
  readonly #leaving = new AbortController()
  readonly #signal: AbortSignal
  readonly #ended = Promise.withResolvers<ChunkRoundOutcome>()
  readonly #peers = new Map<string, SwarmPeer>()
  /** Active non-swarm sources by name. */
  readonly #sources = new Map<string, BlobSource>()
  readonly #suspects: ChunkRoundDeps['suspects']
  readonly #asks = new Map<number, AbortController>()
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
  /** The age of the round, counted in timer ticks so that a blocked event loop does not look like silence. */
  #ageMs = 0
  /** The progress of all suppliers together, in the time of `#ageMs`. */
  readonly #progress: DownloadProgress
  #slowDetector = new SlowSourceDetector()
  #timer: Timer | undefined
  #peersTimer: Timer | undefined

  constructor(download: Download, deps: ChunkRoundDeps) {
    this.#download = download
    this.#swarm = deps.swarm
    this.#swarmPeers = deps.peers
    this.#partial = deps.partial
    this.#sourceQueue = deps.sourceQueue
    this.#suspects = deps.suspects
    this.#signal = AbortSignal.any([download.signal, this.#leaving.signal])
    this.#transfers = new ChunkTransfers(download, deps.swarm, deps.partial)
    this.#progress = new DownloadProgress(deps.partial.ref.size, 0)
  }

  /** Runs the round. Throws the signal's reason, or MESH0503 on a full disk. */
  async run(): Promise<ChunkRoundOutcome> {
    const { signal } = this.#download
    const onAbort = (): void => this.#ended.reject(signal.reason)
    signal.addEventListener('abort', onAbort, { once: true })
    using stack = new DisposableStack()
    stack.use(this.#transfers.reportChunks())
    for (const suspect of this.#suspects.keys()) this.#swarm.ban(suspect)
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

  /** The sources whose last request succeeded. */
  get deliverers(): BlobSource[] {
    return [...this.#outcomes].flatMap(([source, outcome]) => (outcome === 'done' ? [source] : []))
  }

  carry(effect: Parameters<SwarmDownloader['carry']>[0]): void {
    switch (effect.type) {
      case 'ask':
        void this.#ask(effect)
        return
      case 'cancel':
        this.#asks
          .get(effect.ask)
          ?.abort(
            effect.stallMessage === undefined
              ? new Error('another one was faster')
              : new SourceError('stalled', effect.stallMessage),
          )
        return
      case 'drop':
        this.#sources.delete(effect.neighbour)
        this.#download.log.debug(
          { source: effect.neighbour, why: effect.why },
          'neighbour was left',
        )
        return
      case 'join':
        void this.#pending(this.#join(effect.to))
    }
  }

  look(): void {
    const { core } = this.#swarm
    if (core.have.isFull) this.#ended.resolve('done')
    else if (this.#suspects.size >= SUSPECTS_MAX) this.#ended.resolve('list is wrong')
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
    const { clock, receivedBytes } = this.#download
    const bytesBefore = receivedBytes.peer + receivedBytes.mirror
    this.#timer = clock.setTimer(PACE_MS, () => {
      this.#ageMs += PACE_MS
      if (this.#isSlow(receivedBytes.peer + receivedBytes.mirror - bytesBefore)) void this.#open()
      // After a stall, the picker gets the time for one more request.
      const isStuck = this.#ageMs >= this.#progress.stallsAtMs + STALL_TIMEOUT_MS
      if (isStuck && this.#isExhausted && !this.#isInOrder) this.#ended.resolve('no sources')
      this.#watch()
    })
  }

  #isSlow(byteCount: number): boolean {
    const windowMs = this.#swarm.core.memberCount > 0 ? SWARM_PACE_MS : PACE_MS
    if (windowMs !== this.#slowDetector.windowMs)
      this.#slowDetector = new SlowSourceDetector(windowMs)
    const { list, missingCount } = this.#partial
    const isSlow = this.#slowDetector.isSlow({
      byteCount,
      waitedMs: PACE_MS,
      remainingBytes: (list.size * missingCount) / list.chunks.length,
      // An added source stays for the round, so none is added just because it might be faster.
      bestBytesPerS: 0,
      hasUnknown: false,
    })
    if (isSlow) this.#slowDetector = new SlowSourceDetector(windowMs)
    return isSlow
  }

  get #isExhausted(): boolean {
    return this.#sourceQueue.isExhausted && !this.#isOpening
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
    if (this.#sources.size >= SOURCES_MAX) return
    this.#isOpening = true
    try {
      await this.#takeStage()
    } catch (error) {
      this.#ended.reject(error)
    } finally {
      this.#isOpening = false
    }
    this.#swarm.step()
  }

  /** Starts using the next new source, and the others of its stage up to the limit. */
  async #takeStage(): Promise<void> {
    const { clock } = this.#download
    for (let hasTaken = false; this.#sources.size < SOURCES_MAX;) {
      const source = hasTaken
        ? this.#sourceQueue.nextOfStage(clock.nowMs())
        : await this.#sourceQueue.nextTrusted(() => clock.nowMs())
      if (source === undefined) return
      const peer = this.#ordinary.has(source) ? undefined : this.#swarmPeers.peerOf(source)
      if (peer !== undefined) this.#addCandidate(peer)
      if (peer !== undefined || this.#takeSource(source)) hasTaken = true
    }
  }

  #takeSource(source: BlobSource): boolean {
    if (this.#sources.has(source.name) || this.#suspects.has(source.name)) return false
    this.#sources.set(source.name, source)
    this.#swarm.core.addSource(source.name, this.#download.clock.nowMs())
    return true
  }

  #addCandidate(peer: SwarmPeer): void {
    if (this.#peers.has(peer.peerId) || this.#suspects.has(peer.peerId)) return
    this.#peers.set(peer.peerId, peer)
    this.#swarm.core.know(peer.peerId)
  }

  async #findPeers(againAfterMs: number): Promise<void> {
    const { clock, log } = this.#download
    const find = async (): Promise<void> => {
      try {
        for (const peer of await this.#swarmPeers.findPeers(this.#partial.ref, {
          signal: this.#signal,
        }))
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
    const { clock, log } = this.#download
    try {
      const link = await peer?.link(this.#signal)
      const participates =
        link !== undefined &&
        (await awaitUnlessStalled(
          clock,
          link.supports(FEATURE_SWARM),
          new DownloadProgress(0, clock.nowMs()),
        ))
      if (this.#signal.aborted) return
      if (participates) {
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
    this.#sourceQueue.putFirst(source)
    if (core.memberCount === 0) void this.#open()
  }

  async #ask(effect: Extract<SwarmEffect, { type: 'ask' }>): Promise<void> {
    const { to, ask } = effect
    const controller = new AbortController()
    this.#asks.set(ask, controller)
    const signal = AbortSignal.any([this.#signal, controller.signal])
    const onActivity = (activity: SourceActivity): void => {
      if (signal.aborted) return
      this.#progress.note(activity, this.#ageMs)
      this.#swarm.core.progress(to, this.#download.clock.nowMs(), activity)
      if (activity === 'keep-alive') this.#swarm.step() // This one may be overdue.
    }
    try {
      const outcome = await this.#fetchRun({ ...effect, signal, onActivity })
      if (!signal.aborted) this.#swarm.core.ended(to, ask, outcome, this.#download.clock.nowMs())
    } catch (error) {
      if (!signal.aborted) this.#ended.reject(error)
    } finally {
      this.#asks.delete(ask)
    }
    this.#swarm.step()
  }

  /** Fetches adjacent chunks over the first working route to the neighbour. Throws only errors fatal to the fetch. */
  async #fetchRun(transfer: ChunkTransfer): Promise<ChunkRequestOutcome> {
    const { to, signal } = transfer
    const { health } = this.#download
    let outcome: ChunkRequestOutcome = 'refused'
    const link = this.#swarm.linkOf(to)
    const bulk = await link?.bulk()
    for (const source of link !== undefined && bulk !== undefined
      ? [link.source]
      : this.#waysTo(to)) {
      try {
        outcome = await (bulk === undefined
          ? this.#transfers.asRange(source, transfer)
          : this.#transfers.overBulk(bulk, source, transfer))
        this.#noteOutcome(source, outcome)
        if (outcome === 'done') health.noteGood(source)
        return outcome
      } catch (error) {
        if (signal.aborted) {
          const isStalled = !this.#signal.aborted && signal.reason instanceof SourceError
          if (isStalled) this.#noteFailure(source, to, signal.reason)
          return 'failed'
        }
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

  /** Fallback: streams the rest of the blob sequentially from the non-swarm sources. Never rejects. */
  async #fetchInOrder(): Promise<void> {
    const { clock, health, log } = this.#download
    const { ref, list } = this.#partial
    this.#isInOrder = true
    const sources = [...this.#onlyWhole, ...this.#sources.values()]
    for (const name of this.#sources.keys()) this.#swarm.core.remove(name, clock.nowMs())
    this.#sources.clear()
    this.#onlyWhole.clear()
    const first = list.chunks.findIndex((_, chunk) => !this.#partial.has(chunk))
    const senders = new Set<BlobSource>()
    const signal = this.#signal
    const offsetBytes = list.chunks[first]?.offset ?? 0
    const sourceQueue = new SourceQueue({ health }, [async () => sources])
    try {
      await this.#transfers.fromStream(
        streamFromSources(this.#download, sourceQueue, ref, {
          offsetBytes,
          mayMix: true,
          signal,
          senders,
        }),
        { first, signal, onActivity: (activity) => this.#progress.note(activity, this.#ageMs) },
      )
      const last = [...senders].at(-1)
      if (last !== undefined) this.#outcomes.set(last, 'done')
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
    const { log } = this.#download
    if (error instanceof MeshError) throw error
    const failure = asSourceError(error)
    const { reason } = failure
    const isNews = this.#noteOutcome(source, 'failed')
    if (reason === 'wrong') {
      this.#suspects.set(to, [source, ...(this.#peers.get(to)?.sources ?? [])])
      this.#sources.delete(to)
      this.#swarm.ban(to)
      log.info({ source: source.name, err: error }, 'neighbour sent wrong bytes and was left')
      return 'wrong'
    }
    this.#download.noteFailure(source, failure, { isRepeated: !isNews })
    return reason
  }

  /** Records an outcome and returns whether it changed. Chunk requests count as one blob request until a failure. */
  #noteOutcome(source: BlobSource, outcome: ChunkRequestOutcome): boolean {
    const before = this.#outcomes.get(source)
    this.#outcomes.set(source, outcome)
    if (before === undefined || (before === 'failed' && outcome !== 'failed'))
      this.#download.health.noteAsked(source)
    return outcome !== before
  }

  #waysTo(id: string): BlobSource[] {
    const source = this.#sources.get(id)
    if (source !== undefined) return [source]
    const link = this.#swarm.linkOf(id)
    const sources = this.#swarm.core.showsAll(id) ? (this.#peers.get(id)?.sources ?? []) : []
    const ways = link === undefined ? sources : [...sources.slice(0, -1), link.source]
    // Try firewalled routes last: they take seconds to fail and would delay every request.
    const nowMs = this.#download.clock.nowMs()
    const isClosed = (way: BlobSource): boolean => this.#download.health.isClosed(way, nowMs)
    return [...ways.filter((way) => !isClosed(way)), ...ways.filter(isClosed)]
  }
}
