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
import { Hasher, sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { SMALL_BLOB_BYTES_MAX, type BlobSource } from '../blob-source.ts'
import type { ReadOptions, BlobReader, BlobStore } from '../blob-store.ts'
import { WeightedSemaphore } from '../weighted-semaphore.ts'
import { wrapDiskFullError } from '../disk.ts'
import { Download } from '../fetch/download.ts'
import { streamFromSources } from '../fetch/source-race.ts'
import type { SourceHealth } from '../fetch/source-health.ts'
import { SourceQueue } from '../fetch/source-queue.ts'
import type { FsBlobStore } from '../fs-blob-store.ts'
import { PieceChecksums } from '../fs/piece-checksums.ts'
import { findUpstream, type Upstream } from './find-upstream.ts'
import { meteredReader } from '../read-blob.ts'
import { NegativeCache } from './negative-cache.ts'
import { Spool } from './spool.ts'

/** Maximum number of concurrent downloads; the rest are queued. */
const PULLS_AT_ONCE = 64
/** Maximum number of pending pulls and size queries; more fail with MESH0501. */
const PULLS_MAX = 4_096
/** Size of the cache that answers repeated HEAD requests for blobs that are not stored. */
const SIZES_MAX = 10_000
const SIZE_KNOWN_MS = 60_000

type Stages = readonly (() => Promise<readonly BlobSource[]>)[]

interface Deps {
  readonly store: Pick<FsBlobStore, 'sizeOf' | 'open' | 'read' | 'put' | 'adopt'>
  /** Reserves disk space for a download. Throws MESH0503. */
  readonly reserve: (sizeBytes: number) => Promise<Disposable>
  /** Leaves a blob's chunk list, which takes another pass of SHA-256, until a node asks for it. */
  readonly skipChunking?: (digest: Digest) => Disposable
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

export interface ReadableStore extends Pick<BlobStore, 'open' | 'read' | 'pack'> {
  /** With `willRead`, a mirror learns the size of a missing blob by starting its download. */
  sizeOf(digest: Digest, how?: { readonly willRead: boolean }): Promise<number | undefined>
}

/** Reads throw MESH0501 if a blob exists upstream but cannot be fetched now, or if no origin answers. */
export interface PullThrough extends ReadableStore, AsyncDisposable {
  stats(): PullStats
  /** Counts a read that the store's memory cache has served. */
  countHit(sizeBytes: number): void
}

/** Empties `directory`, which must be on the store's file system. */
export function openPullThrough(deps: Deps, options: { readonly directory: string }): PullThrough {
  rmSync(options.directory, { recursive: true, force: true })
  mkdirSync(options.directory, { recursive: true, mode: 0o700 })
  return new StorePullThrough(deps, options.directory)
}

interface Pull {
  /** The size that upstream claims; undefined if no source has the blob. */
  readonly sizeBytes: Promise<number | undefined>
  /** Resolves once the blob is stored or known to be absent, to its verified bytes if they are in memory. */
  readonly done: Promise<Uint8Array | undefined>
  /** Resolves once the first bytes are readable, or the pull has ended. */
  readonly begun: Promise<void>
  /** Set while the blob can be read from its download. */
  spool: Spool | undefined
}

interface PullEvents {
  readonly onSize: (sizeBytes: number | undefined) => void
  readonly onSpool: (spool: Spool | undefined) => void
}

class StorePullThrough implements PullThrough {
  readonly #deps: Deps
  readonly #directory: string
  readonly #lifetime = new AbortController()
  readonly #semaphore = new WeightedSemaphore({ bytesMax: PULLS_AT_ONCE })
  readonly #pulls = new Map<Digest, Pull>()
  readonly #questions = new Map<Digest, Promise<number | undefined>>()
  readonly #sizes = new BoundedMap<
    Digest,
    { readonly sizeBytes: number; readonly untilMs: number }
  >(SIZES_MAX)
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

  countHit(sizeBytes: number): void {
    this.#stats.hits++
    this.#stats.bytesOut += sizeBytes
  }

  async sizeOf(digest: Digest, { willRead } = { willRead: false }): Promise<number | undefined> {
    const sizeBytes = await this.#deps.store.sizeOf(digest)
    if (sizeBytes !== undefined) return sizeBytes
    return willRead ? this.#pull(digest)?.sizeBytes : this.#askSize(digest)
  }

  async open(digest: Digest, range: ReadOptions = {}): Promise<BlobReader | undefined> {
    const own = await this.#deps.store.open(digest, range)
    if (own !== undefined) {
      this.#stats.hits++
      return this.#metered(own)
    }
    const pull = this.#pull(digest)
    const sizeBytes = await pull?.sizeBytes
    if (pull === undefined || sizeBytes === undefined) {
      this.#stats.absent++
      return undefined
    }
    this.#stats.misses++
    await pull.begun
    if (pull.spool === undefined) {
      await pull.done
      const stored = await this.#deps.store.open(digest, range)
      return stored === undefined ? undefined : this.#metered(stored)
    }
    const start = Math.min(range.offsetBytes ?? 0, sizeBytes)
    const end = Math.min(start + (range.lengthBytes ?? Infinity), sizeBytes)
    return this.#metered(Object.assign(pull.spool.read(start, end), { sizeBytes }))
  }

  async read(digest: Digest, bytesMax: number): Promise<Uint8Array | undefined> {
    const { store } = this.#deps
    const running = this.#pulls.get(digest)
    const own = running === undefined ? await store.read(digest, bytesMax) : undefined
    if (own !== undefined) {
      this.countHit(own.byteLength)
      return own
    }
    const pull = running ?? this.#pull(digest)
    const sizeBytes = await pull?.sizeBytes
    if (pull === undefined || sizeBytes === undefined) {
      this.#stats.absent++
      return undefined
    }
    this.#stats.misses++
    if (sizeBytes > bytesMax)
      throw new MeshError('MESH0211', `blob ${digest} is said to have ${sizeBytes} bytes`)
    const bytes = (await pull.done) ?? (await store.read(digest, bytesMax))
    this.#stats.bytesOut += bytes?.byteLength ?? 0
    return bytes
  }

  #metered(reader: BlobReader): BlobReader {
    return meteredReader(reader, (byteCount) => (this.#stats.bytesOut += byteCount))
  }

  async #askSize(digest: Digest): Promise<number | undefined> {
    const running = this.#pulls.get(digest)?.sizeBytes ?? this.#questions.get(digest)
    if (running !== undefined) return running
    const nowMs = this.#deps.clock.nowMs()
    const known = this.#sizes.get(digest)
    if (known !== undefined && known.untilMs > nowMs) return known.sizeBytes
    if (this.#absences.has(digest, nowMs)) return undefined
    this.#checkRoom()
    const question = this.#find(digest, { wantsBytes: false })
      .then((upstream) => {
        if (upstream === undefined) return undefined
        const { sizeBytes } = upstream
        this.#sizes.setNewest(digest, { sizeBytes, untilMs: nowMs + SIZE_KNOWN_MS })
        return sizeBytes
      })
      .finally(() => this.#questions.delete(digest))
    this.#questions.set(digest, question)
    return question
  }

  async #find(
    digest: Digest,
    how: { readonly wantsBytes: boolean },
  ): Promise<Upstream | undefined> {
    const { signal } = this.#lifetime
    const stages = this.#deps.stages(digest, signal)
    // Include banned sources: one corrupt file must not hide the rest of an origin.
    const sourceQueue = this.#queue(stages, (source) => source.sizeOf !== undefined)
    const upstream = await findUpstream(this.#deps, sourceQueue, { digest, signal, ...how })
    if (upstream === undefined) this.#absences.add(digest, this.#deps.clock.nowMs())
    else this.#absences.delete(digest)
    return upstream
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

  /** Joins or starts the download of a blob; undefined if it is known to be absent. */
  #pull(digest: Digest): Pull | undefined {
    const running = this.#pulls.get(digest)
    if (running !== undefined) return running
    if (this.#absences.has(digest, this.#deps.clock.nowMs())) return undefined
    this.#checkRoom()
    const size = Promise.withResolvers<number | undefined>()
    const begun = Promise.withResolvers<void>()
    const onSpool = (spool: Spool | undefined): void => {
      pull.spool = spool
      begun.resolve()
    }
    const done = this.#bring(digest, { onSize: size.resolve, onSpool }).finally(() => {
      this.#pulls.delete(digest)
      this.#sizes.delete(digest)
      begun.resolve()
    })
    const pull: Pull = { spool: undefined, sizeBytes: size.promise, begun: begun.promise, done }
    done.catch(size.reject) // Once the size is known, readers get the error from `done`.
    this.#pulls.set(digest, pull)
    return pull
  }

  /** Downloads a blob into the store, falling back to `obtain` if streaming fails. */
  async #bring(digest: Digest, { onSize, onSpool }: PullEvents): Promise<Uint8Array | undefined> {
    const { log, obtain } = this.#deps
    const { signal } = this.#lifetime
    let hasSlot = this.#semaphore.tryAcquire(1)
    try {
      // Only the bytes wait for a slot, so that long downloads delay no 404.
      const upstream = await this.#find(digest, { wantsBytes: hasSlot })
      onSize(upstream?.sizeBytes)
      if (upstream === undefined) return undefined
      if (!hasSlot) await this.#semaphore.acquire(1, signal)
      hasSlot = true
      const ref = { digest, size: upstream.sizeBytes }
      try {
        if (this.#isTrusted(upstream.from)) {
          if (ref.size <= SMALL_BLOB_BYTES_MAX) return await this.#take(ref, upstream)
          await this.#follow(ref, upstream.from, onSpool)
          return undefined
        }
      } catch (error) {
        signal.throwIfAborted()
        log.warn({ err: error, digest }, 'pull broke off')
      } finally {
        upstream.close?.()
      }
      await obtain(ref, signal)
      return undefined
    } finally {
      if (hasSlot) this.#semaphore.release(1)
    }
  }

  async #take(ref: BlobRef, { from, bytes: arrived }: Upstream): Promise<Uint8Array> {
    const download = this.#newDownload()
    const senders = new Set(arrived === undefined ? [] : [from])
    if (arrived !== undefined) download.noteBytes(from, arrived.byteLength)
    const bytes =
      arrived ?? (await collectBytes(this.#bytes(download, ref, from, senders), ref.size))
    // `put` does not look at the bytes if the blob has been stored meanwhile, and they are served from here.
    if (sha256(bytes) !== ref.digest) throw blamed(download, senders, ref)
    download.credit(senders)
    await this.#deps.store.put(bytes, ref, { isHashed: true })
    return bytes
  }

  async #follow(ref: BlobRef, from: BlobSource, onSpool: PullEvents['onSpool']): Promise<void> {
    const download = this.#newDownload()
    const senders = new Set<BlobSource>()
    const checksums = new PieceChecksums()
    const hasher = new Hasher()
    let spool: Spool | undefined
    using room = await this.#deps.reserve(ref.size)
    try {
      for await (const bytes of this.#bytes(download, ref, from, senders)) {
        hasher.update(bytes)
        checksums.add(bytes)
        if (spool === undefined) {
          spool = new Spool(join(this.#directory, String(++this.#spoolCount)))
          await spool.append(bytes)
          onSpool(spool) // Wake the readers that wait for the download to start.
        } else await spool.append(bytes)
      }
      await spool?.flush()
      if (spool === undefined || hasher.digest() !== ref.digest)
        throw blamed(download, senders, ref)
      download.credit(senders)
      using _ = this.#deps.skipChunking?.(ref.digest)
      const adopting = this.#deps.store.adopt(spool.path, ref, checksums.values)
      room[Symbol.dispose]() // The store now accounts for the blob.
      await adopting
      spool.accept()
    } catch (error) {
      spool?.break(error)
      throw wrapDiskFullError(error, this.#directory)
    } finally {
      if (spool !== undefined) {
        onSpool(undefined)
        rmSync(spool.path, { force: true })
      }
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

function blamed(download: Download, senders: Iterable<BlobSource>, { digest }: BlobRef): MeshError {
  download.blame(senders, digest)
  return new MeshError('MESH0502', `what was sent as ${digest} is something else`)
}
