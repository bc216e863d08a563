/**
 * A pull-through cache: the read side of a mirror, which fetches missing blobs from upstream.
 *
 * Concurrent readers share one pull and stream from it. The blob is stored, and its last byte released, only after its
 * sha256 is verified, so corrupt upstream data shows as a broken connection.
 */
import { mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { Hasher, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { SIZE_QUERY_TIMEOUT_MS, SMALL_BLOB_BYTES_MAX, type BlobSource } from '../blob-source.ts'
import type { ReadOptions, BlobReader, BlobStore } from '../blob-store.ts'
import { WeightedSemaphore } from '../byte-window.ts'
import { wrapDiskFullError } from '../disk.ts'
import { Download } from '../fetch/download.ts'
import { hedgedQuery } from '../fetch/hedge.ts'
import { streamFromSources } from '../fetch/source-race.ts'
import { HEDGE_MS_MAX, type SourceHealth } from '../fetch/source-health.ts'
import { SourceQueue } from '../fetch/source-queue.ts'
import { NegativeCache } from './negative-cache.ts'
import { Spool } from './spool.ts'

/** Maximum number of concurrent downloads; the rest are queued. */
const PULLS_AT_ONCE = 64
/** Maximum number of pending pulls and size queries; more fail with MESH0501. */
const PULLS_MAX = 4_096
/** Size of the cache of blob sizes and sources, which serves the GET that follows a HEAD. */
const SIZES_MAX = 10_000
const SIZE_KNOWN_MS = 60_000

type Stages = readonly (() => Promise<readonly BlobSource[]>)[]

interface Deps {
  readonly store: BlobStore
  /** Reserves disk space for a download. Throws MESH0503. */
  readonly reserve: (sizeBytes: number) => Promise<Disposable>
  readonly clock: Clock
  readonly log: Logger
  readonly health: SourceHealth
  /** Returns the blob's candidate sources in stages; each is queried once the earlier ones are exhausted. */
  readonly stages: (digest: Digest, signal: AbortSignal) => Stages
  /** Fallback that fetches a blob by any available route if streaming fails. Throws MESH0501. */
  readonly obtain: (ref: BlobRef, signal: AbortSignal) => Promise<unknown>
}

export interface PullStats {
  /** Number of reads served from the store. `misses` were pulled; `absent` were not found upstream either. */
  readonly hits: number
  readonly misses: number
  readonly absent: number
  readonly bytesIn: number
  readonly bytesOut: number
  readonly inFlight: number
  readonly upstreamErrors: number
}

export type ReadableStore = Pick<BlobStore, 'sizeOf' | 'open' | 'read' | 'pack'>

/** Reads throw MESH0501 if a blob exists upstream but cannot be fetched now. */
export interface PullThrough extends ReadableStore, AsyncDisposable {
  stats(): PullStats
}

/** Empties `directory`, which must be on the store's file system. */
export function openPullThrough(deps: Deps, options: { readonly directory: string }): PullThrough {
  rmSync(options.directory, { recursive: true, force: true })
  mkdirSync(options.directory, { recursive: true, mode: 0o700 })
  return new StorePullThrough(deps, options.directory)
}

interface Pull {
  /** Resolves once the blob is stored. */
  readonly done: Promise<void>
  /** Resolves once the first bytes are readable, or the pull has ended. */
  readonly begun: Promise<void>
  /** Set if the blob can be read during the download. */
  spool: Spool | undefined
}

interface KnownSize {
  readonly sizeBytes: number
  readonly from: BlobSource
  readonly untilMs: number
}

class StorePullThrough implements PullThrough {
  readonly #deps: Deps
  readonly #directory: string
  readonly #lifetime = new AbortController()
  readonly #semaphore = new WeightedSemaphore({ bytesMax: PULLS_AT_ONCE })
  readonly #pulls = new Map<Digest, Pull>()
  readonly #questions = new Map<Digest, Promise<KnownSize | undefined>>()
  readonly #sizes = new BoundedMap<Digest, KnownSize>(SIZES_MAX)
  readonly #absences = new NegativeCache()
  readonly #stats = { hits: 0, misses: 0, absent: 0, bytesIn: 0, bytesOut: 0 }
  #spoolCount = 0

  constructor(deps: Deps, directory: string) {
    this.#deps = deps
    this.#directory = directory
  }

  stats(): PullStats {
    return {
      ...this.#stats,
      inFlight: this.#pulls.size,
      upstreamErrors: this.#deps.health.failureCount,
    }
  }

  async sizeOf(digest: Digest): Promise<number | undefined> {
    return (await this.#deps.store.sizeOf(digest)) ?? (await this.#find(digest))?.sizeBytes
  }

  async open(digest: Digest, range: ReadOptions = {}): Promise<BlobReader | undefined> {
    const own = await this.#deps.store.open(digest, range)
    if (own !== undefined) {
      this.#stats.hits++
      return this.#metered(own)
    }
    const known = await this.#find(digest)
    if (known === undefined) {
      this.#stats.absent++
      return undefined
    }
    this.#stats.misses++
    const pull = this.#pull({ digest, size: known.sizeBytes }, known.from)
    await pull.begun
    if (pull.spool?.isSound !== true) {
      await pull.done
      const stored = await this.#deps.store.open(digest, range)
      return stored === undefined ? undefined : this.#metered(stored)
    }
    const start = Math.min(range.offsetBytes ?? 0, known.sizeBytes)
    const end = Math.min(start + (range.lengthBytes ?? Infinity), known.sizeBytes)
    return this.#metered(Object.assign(pull.spool.read(start, end), { sizeBytes: known.sizeBytes }))
  }

  async read(digest: Digest, bytesMax: number): Promise<Uint8Array | undefined> {
    let bytes = await this.#deps.store.read(digest, bytesMax)
    if (bytes !== undefined) this.#stats.hits++
    else {
      const known = await this.#find(digest)
      if (known === undefined) {
        this.#stats.absent++
        return undefined
      }
      this.#stats.misses++
      if (known.sizeBytes > bytesMax)
        throw new MeshError('MESH0211', `blob ${digest} is said to have ${known.sizeBytes} bytes`)
      await this.#pull({ digest, size: known.sizeBytes }, known.from).done
      bytes = await this.#deps.store.read(digest, bytesMax)
    }
    this.#stats.bytesOut += bytes?.byteLength ?? 0
    return bytes
  }

  #metered(reader: BlobReader): BlobReader {
    const stats = this.#stats
    return {
      sizeBytes: reader.sizeBytes,
      async *[Symbol.asyncIterator]() {
        for await (const bytes of reader) {
          stats.bytesOut += bytes.byteLength
          yield bytes
        }
      },
      [Symbol.asyncDispose]: () => reader[Symbol.asyncDispose](),
    }
  }

  /** Finds a blob's size and source; undefined if no source has it, or the miss is cached. */
  async #find(digest: Digest): Promise<KnownSize | undefined> {
    const nowMs = this.#deps.clock.nowMs()
    const known = this.#sizes.get(digest)
    if (known !== undefined && known.untilMs > nowMs) return known
    if (this.#absences.has(digest, nowMs)) return undefined
    let question = this.#questions.get(digest)
    if (question === undefined) {
      this.#checkRoom()
      question = this.#ask(digest).finally(() => this.#questions.delete(digest))
      this.#questions.set(digest, question)
    }
    return question
  }

  async #ask(digest: Digest): Promise<KnownSize | undefined> {
    const { clock, health } = this.#deps
    const { signal } = this.#lifetime
    const stages = this.#deps.stages(digest, signal)
    // Include banned sources: one corrupt file must not hide the rest of an origin.
    const sourceQueue = this.#queue(stages, (source) => source.sizeOf !== undefined)
    const told = await hedgedQuery(
      { clock, health },
      sourceQueue,
      (source, sourceSignal) => source.sizeOf?.(digest, { signal: sourceSignal }),
      {
        signal,
        // Use a short timeout for failing sources, or every miss would wait for the dead ones.
        limitMs: (source) => (health.isDoubtful(source) ? HEDGE_MS_MAX : SIZE_QUERY_TIMEOUT_MS),
      },
    )
    if (told === undefined) {
      this.#absences.add(digest, clock.nowMs())
      return undefined
    }
    this.#absences.delete(digest)
    const [sizeBytes, from] = told
    const known = { sizeBytes, from, untilMs: clock.nowMs() + SIZE_KNOWN_MS }
    this.#sizes.setNewest(digest, known)
    return known
  }

  #queue(stages: Stages, isFit: (source: BlobSource) => boolean): SourceQueue {
    return new SourceQueue(
      { health: this.#deps.health },
      stages.map((stage) => async () => (await stage()).filter(isFit)),
    )
  }

  /** Banned sources are not streamed from, since readers get bytes before they are verified. */
  #isTrusted(source: BlobSource): boolean {
    return !this.#deps.health.isBanned(source, this.#deps.clock.nowMs())
  }

  #checkRoom(): void {
    if (this.#pulls.size + this.#questions.size >= PULLS_MAX)
      throw new MeshError(
        'MESH0501',
        `${PULLS_MAX} blobs are being pulled already: try again later`,
      )
  }

  #pull(ref: BlobRef, from: BlobSource): Pull {
    const running = this.#pulls.get(ref.digest)
    if (running !== undefined) return running
    this.#checkRoom()
    const begun = Promise.withResolvers<void>()
    const pull: Pull = {
      spool: undefined,
      begun: begun.promise,
      done: this.#bring(ref, from, (spool) => {
        pull.spool = spool
        begun.resolve()
      }).finally(() => {
        this.#pulls.delete(ref.digest)
        this.#sizes.delete(ref.digest)
        begun.resolve()
      }),
    }
    pull.done.catch(() => undefined) // Avoid an unhandled rejection; waiting readers get the error.
    this.#pulls.set(ref.digest, pull)
    return pull
  }

  /** Downloads a blob into the store, falling back to `obtain` if streaming fails. */
  async #bring(ref: BlobRef, from: BlobSource, onSpool: (spool: Spool) => void): Promise<void> {
    const { log, obtain } = this.#deps
    const { signal } = this.#lifetime
    await this.#semaphore.acquire(1, signal)
    try {
      if (this.#isTrusted(from))
        try {
          if (ref.size <= SMALL_BLOB_BYTES_MAX) return await this.#take(ref, from)
          return await this.#follow(ref, from, onSpool)
        } catch (error) {
          signal.throwIfAborted()
          log.warn({ err: error, digest: ref.digest }, 'pull broke off')
        }
      await obtain(ref, signal)
    } finally {
      this.#semaphore.release(1)
    }
  }

  async #take(ref: BlobRef, from: BlobSource): Promise<void> {
    const download = this.#newDownload()
    const senders = new Set<BlobSource>()
    const bytes = await collectBytes(this.#bytes(download, ref, from, senders), ref.size)
    try {
      await this.#deps.store.put(bytes, ref)
    } catch (error) {
      if (error instanceof MeshError && error.code === 'MESH0502')
        download.blame(senders, ref.digest)
      throw error
    }
    download.credit(senders)
  }

  async #follow(ref: BlobRef, from: BlobSource, onSpool: (spool: Spool) => void): Promise<void> {
    const download = this.#newDownload()
    const senders = new Set<BlobSource>()
    const hasher = new Hasher()
    let spool: Spool | undefined
    using room = await this.#deps.reserve(ref.size)
    try {
      for await (const bytes of this.#bytes(download, ref, from, senders)) {
        hasher.update(bytes)
        if (spool === undefined) {
          spool = new Spool(join(this.#directory, String(++this.#spoolCount)))
          await spool.append(bytes)
          onSpool(spool) // Wake the readers that wait for the download to start.
        } else await spool.append(bytes)
      }
      await spool?.flush()
      if (spool === undefined || hasher.digest() !== ref.digest) {
        download.blame(senders, ref.digest)
        throw new MeshError('MESH0502', `what was sent as ${ref.digest} is something else`)
      }
      download.credit(senders)
      room[Symbol.dispose]() // Release the disk reservation: the store now accounts for the blob.
      await this.#deps.store.putFile(spool.path, { move: true })
      spool.accept()
    } catch (error) {
      spool?.break(error)
      throw wrapDiskFullError(error, this.#directory)
    } finally {
      if (spool !== undefined) rmSync(spool.path, { force: true })
    }
  }

  #newDownload(): Download {
    return new Download(this.#deps, {
      signal: this.#lifetime.signal,
      onBytes: (_, byteCount) => (this.#stats.bytesIn += byteCount),
    })
  }

  #bytes(
    download: Download,
    ref: BlobRef,
    from: BlobSource,
    senders: Set<BlobSource>,
  ): AsyncIterable<Uint8Array> {
    const others = this.#deps.stages(ref.digest, download.signal)
    const sourceQueue = this.#queue([async () => [from], ...others], (source) =>
      this.#isTrusted(source),
    )
    return streamFromSources(download, sourceQueue, ref, { mayMix: true, senders })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort(new MeshError('MESH0108', 'the mirror is stopping'))
    await Promise.allSettled([...this.#pulls.values()].map(({ done }) => done))
    rmSync(this.#directory, { recursive: true, force: true })
  }
}
