/**
 * Downloads blobs into the store, trying the caller's hints, then located peers, then mirrors. Concurrent fetches of a
 * blob are deduplicated, and small blobs are batched.
 *
 * Bytes are streamed into the store, which verifies them. If a source fails midway, another resumes at the same offset.
 */
import type { Logger } from 'pino'
import type { Clock } from '../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../base/errors.ts'
import type { Random } from '../base/random.ts'
import { mapLimited } from '../io/async/map-limited.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import { isChunked, type ChunkList } from '../wire/blobs/chunk-list.ts'
import { cidOf, EMPTY_DIGEST, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { blobOf, type Entry, type Tree } from '../wire/core/tree.ts'
import {
  CHUNK_LIST_TIMEOUT_MS,
  CONCURRENT_FETCHES_MAX,
  SMALL_BLOB_BYTES_MAX,
  SourceError,
  type BlobSource,
} from './blob-source.ts'
import type { BlobStore } from './blob-store.ts'
import { WeightedSemaphore } from './byte-window.ts'
import { asSourceError, SOURCE_LACKS_BLOB, SourceQueue } from './fetch/source-queue.ts'
import { ConcurrentBlobWriter } from './fetch/batch-puts.ts'
import { splitIntoBatches } from './fetch/batches.ts'
import type { CompleteTreeCache } from './fetch/complete-trees.ts'
import { hedgedQuery, hedgedFetch } from './fetch/hedge.ts'
import { TransferInterruptedError, streamFromSources } from './fetch/source-race.ts'
import { SourceHealth } from './fetch/source-health.ts'
import { raceWithAbort } from '../base/or-aborted.ts'
import { awaitWithTimeout } from './stall-limit.ts'
import type { Swarms } from './swarm/swarms.ts'
import { ReceivedListings } from './trees/received-listings.ts'
import { RecentTrees } from './trees/recent-trees.ts'
import { TreeWalk, type Directory, type FileWithPath } from './trees/tree-walk.ts'
import { DecodedListings } from './trees/decoded-listings.ts'

/** Concurrency permits. A request takes one per MiB, so small requests can also fill a high-latency link. */
const SLOTS = CONCURRENT_FETCHES_MAX
const SLOT_BYTES = 1024 * 1024
const SLOTS_PER_REQUEST_MAX = 4
/** Minimum size that a blob counts as for the concurrency limit; more tiny blobs would only queue at the stores. */
const BLOB_BYTES_MIN = 4096
/** Timeout for locating peers, after which the fetch proceeds without them. */
const LOCATE_MS = 2_000
/** Timeout for a mirror's chunk list, after which the blob is fetched whole. */
const MIRROR_LIST_MS = 2_000
/** Maximum number of refetches of a directory that is evicted before it is read. */
const REFETCHES_MAX = 3

export interface FetchedBytes {
  readonly local: number
  readonly peer: number
  readonly mirror: number
}

export interface FetchProgressListener {
  /** Reports additional bytes to download. */
  missing(byteCount: number): void
  /** Reports received bytes. Retried bytes are reported again. */
  came(byteCount: number): void
}

/** Fetches blobs through an intermediate node. */
export interface FetchRelay {
  /** Store nodes that pass blobs on from unreachable holders; they are tried first from then on. */
  readonly found: readonly BlobSource[]
  /** Finds an intermediate node. Called when none of `others`, which may have the blob, has responded. */
  find(others: readonly BlobSource[]): Promise<readonly BlobSource[]>
}

interface FetchOptions {
  /** Sources that probably have the blobs, best first. */
  readonly hints?: readonly BlobSource[]
  readonly relay?: FetchRelay
  /** The tree that contains all requested blobs. */
  readonly within?: BlobRef
  readonly signal: AbortSignal
  readonly meter?: FetchProgressListener | undefined
  /** Supplies missing files from the local machine before any source is tried. */
  readonly copyLocal?: LocalFileCopier | undefined
}

/** Copies into the store any of `files` that exist elsewhere on this machine. */
export type LocalFileCopier = (files: readonly FileWithPath[], signal: AbortSignal) => Promise<void>

interface BatchOptions extends FetchOptions {
  /** Collects the subdirectory listings that peers add; set only when fetching directories. */
  readonly listings?: ReceivedListings
}

export interface Fetcher {
  /** Resolves when the blob is in the store. Throws MESH0501 naming each source with its answer, MESH0503 for a full disk. */
  fetch(ref: BlobRef, options: FetchOptions): Promise<FetchedBytes>
  /** Fetches several blobs. If one fails, those already fetched are kept. */
  fetchAll(refs: readonly BlobRef[], options: FetchOptions): Promise<FetchedBytes>
  /** Fetches the entries recursively, in two round trips: listings, then files. */
  fetchTrees(entries: readonly Entry[], options: FetchOptions): Promise<FetchedBytes>
  /** The listings that recent fetches have read. */
  readonly listings: DecodedListings
  /** Bytes received from peers and mirrors, and the number of corrupt blobs received. */
  readonly totals: { readonly peer: number; readonly mirror: number; readonly wrong: number }
}

/** Finds sources beyond the hints. Called at most once per fetch, for all its blobs. */
export type LocateSources = (
  refs: readonly BlobRef[],
  options: { readonly within?: BlobRef | undefined; readonly signal: AbortSignal },
) => Promise<ReadonlyMap<Digest, readonly BlobSource[]>>

interface FetcherDeps {
  readonly store: BlobStore
  /** Reserves disk space for a chunked download; the store does so itself for other blobs. Throws MESH0503. */
  readonly reserve?: ((ref: BlobRef) => Promise<Disposable>) | undefined
  readonly clock: Clock
  readonly log: Logger
  readonly random: Random
  readonly locate?: LocateSources
  /** Cache of complete trees. The caller must invalidate it when blobs are removed. */
  readonly complete?: CompleteTreeCache
  /** Source statistics, if shared with other components. */
  readonly health?: SourceHealth
  /** Fetches large blobs in chunks from many peers. If absent, blobs are fetched whole. */
  readonly swarms?: Pick<Swarms, 'fetch'> | undefined
}

export function openFetcher(
  deps: FetcherDeps,
  options: { readonly mirrors?: readonly BlobSource[] } = {},
): Fetcher {
  return new StoreFetcher(deps, options.mirrors ?? [])
}

type AskLocations = () => Promise<ReadonlyMap<Digest, readonly BlobSource[]>>

class StoreFetcher implements Fetcher {
  readonly totals = { peer: 0, mirror: 0, wrong: 0 }
  readonly listings: DecodedListings
  readonly #deps: FetcherDeps
  readonly #store: BlobStore
  readonly #mirrors: readonly BlobSource[]
  readonly #health: SourceHealth
  readonly #semaphore = new WeightedSemaphore({ bytesMax: SLOTS })
  /** Fetches in flight. Only the initiator sees a failure; other waiters then retry on their own. */
  readonly #flights = new Map<Digest, Promise<unknown>>()
  readonly #recent = new RecentTrees()

  constructor(deps: FetcherDeps, mirrors: readonly BlobSource[]) {
    this.#deps = deps
    this.#store = deps.store
    this.listings = new DecodedListings(deps.store)
    this.#mirrors = mirrors
    this.#health = deps.health ?? new SourceHealth({ random: deps.random })
  }

  fetch(ref: BlobRef, options: FetchOptions): Promise<FetchedBytes> {
    return this.#fetchOnce(ref, options, this.#locator([ref], options))
  }

  async #fetchOnce(
    ref: BlobRef,
    options: FetchOptions,
    located: AskLocations,
    results: ReadonlyMap<string, string> = new Map(),
  ): Promise<FetchedBytes> {
    for (;;) {
      options.signal.throwIfAborted()
      const sizeBytes = await this.#store.sizeOf(ref.digest)
      if (sizeBytes === ref.size) return allFrom('local', ref)
      if (sizeBytes !== undefined)
        throw new MeshError(
          'MESH0501',
          `${cidOf(ref.digest)} has ${sizeBytes} bytes, not ${ref.size}: no source can give it`,
        )
      if (ref.digest === EMPTY_DIGEST) {
        await this.#putEmpty()
        continue
      }
      const flight = this.#flights.get(ref.digest)
      if (flight === undefined)
        return this.#fly([ref], this.#fetchOne(ref, options, located, results))
      const isDone = await raceWithAbort(flight, options.signal).then(
        () => true,
        () => false,
      )
      if (isDone) continue // Check the store again: the blob may already be evicted.
    }
  }

  /** Stores the empty blob, which needs no source. */
  async #putEmpty(): Promise<void> {
    await this.#store.put(new Uint8Array(), { digest: EMPTY_DIGEST, size: 0 })
  }

  #fly<T>(refs: readonly BlobRef[], work: Promise<T>): Promise<T> {
    const flight = work.finally(() => {
      for (const { digest } of refs) this.#flights.delete(digest)
    })
    for (const { digest } of refs) this.#flights.set(digest, flight)
    flight.catch(() => undefined) // Avoid an unhandled rejection; the caller that started the fetch handles the error.
    return flight
  }

  async #fetchOne(
    ref: BlobRef,
    options: FetchOptions,
    located: AskLocations,
    results: ReadonlyMap<string, string>,
  ): Promise<FetchedBytes> {
    const { signal } = options
    const slots = slotsFor([ref], options)
    await this.#semaphore.acquire(slots, signal)
    try {
      const inParts = await this.#fetchInParts(ref, options, located)
      if (inParts !== undefined) return inParts
      const sourceQueue = this.#trail([ref], options, located, results)
      let mayMix = true
      for (;;) {
        const contributors = new Set<BlobSource>()
        try {
          const { meter } = options
          const bytes = this.#bytes(ref, sourceQueue, { contributors, mayMix, signal, meter })
          await this.#store.put(bytes, ref)
          const last = [...contributors].at(-1)
          if (last !== undefined) this.#health.noteHit(last)
          return allFrom(last?.kind ?? 'peer', ref)
        } catch (error) {
          signal.throwIfAborted()
          if (error instanceof TransferInterruptedError) continue
          if (!(error instanceof MeshError) || error.code !== 'MESH0502') throw error
          const [only, ...others] = contributors
          if (only !== undefined && others.length === 0)
            this.#noteWrong(sourceQueue, only, ref.digest, error)
          // One of several sources sent corrupt data. Stop mixing sources to find out which.
          else {
            mayMix = false
            for (const source of contributors)
              sourceQueue.note(source, 'gave a part of wrong bytes', true)
          }
        }
      }
    } finally {
      this.#semaphore.release(slots)
    }
  }

  /** Fetches a blob in chunks from a swarm. Returns undefined if it must be fetched whole. */
  async #fetchInParts(
    ref: BlobRef,
    options: FetchOptions,
    located: AskLocations,
  ): Promise<FetchedBytes | undefined> {
    const { swarms, log, clock } = this.#deps
    if (swarms === undefined || !isChunked(ref.size)) return undefined
    const found = await this.#findList(ref, options, located)
    if (found === undefined) return undefined
    using _ = await this.#deps.reserve?.(ref)
    let mirrorBytes = 0
    const { end, localBytes } = await swarms.fetch(ref, found.list, {
      stages: [
        // Try the peer that sent the chunk list first: it is reachable, and may have just fetched the blob for this node.
        async () => [
          ...(found.source.kind === 'peer' ? [found.source] : []),
          ...(options.hints ?? []),
          ...((await located()).get(ref.digest) ?? []),
        ],
        async () => this.#mirrors,
      ],
      signal: options.signal,
      onBytes: ({ kind }, byteCount) => {
        this.totals[kind] += byteCount
        options.meter?.came(byteCount)
        if (kind === 'mirror') mirrorBytes += byteCount
      },
    })
    if (end === 'done') {
      const mirror = Math.min(mirrorBytes, ref.size - localBytes)
      return { local: localBytes, mirror, peer: ref.size - localBytes - mirror }
    }
    log.info({ digest: ref.digest, end }, 'blob is fetched whole: in parts it could not be had')
    if (end === 'list is wrong')
      this.#health.note(found.source, 'wrong', clock.nowMs(), 'sent a wrong chunk list')
    return undefined
  }

  /** Returns the first chunk list received. Peers get a longer timeout than mirrors, as they may have to compute it. */
  async #findList(
    ref: BlobRef,
    options: FetchOptions,
    located: AskLocations,
  ): Promise<{ readonly source: BlobSource; readonly list: ChunkList } | undefined> {
    const isFit = (source: BlobSource): boolean => source.chunkList !== undefined
    const answer = await hedgedQuery(
      { clock: this.#deps.clock, health: this.#health },
      this.#trail([ref], options, located, new Map(), isFit),
      (source, signal) => source.chunkList?.(ref.digest, { size: ref.size, signal }),
      {
        signal: options.signal,
        limitMs: (source) =>
          source.kind === 'peer'
            ? CHUNK_LIST_TIMEOUT_MS
            : this.#health.patienceMs(source, MIRROR_LIST_MS),
      },
    )
    const [list, source] = answer ?? []
    return list?.size === ref.size && source !== undefined ? { source, list } : undefined
  }

  #noteWrong(sourceQueue: SourceQueue, source: BlobSource, digest: Digest, error: unknown): void {
    // Report the corrupt blob to its source, which may have a damaged disk.
    void source.complain?.(digest)
    sourceQueue.note(source, `sent wrong bytes: ${messageOf(error)}`)
    this.#health.note(source, 'wrong', this.#deps.clock.nowMs())
    this.totals.wrong += 1
    this.#deps.log.warn(
      { source: source.name, err: error },
      'source sent wrong bytes and was banned',
    )
  }

  #bytes(
    ref: BlobRef,
    sourceQueue: SourceQueue,
    options: {
      /** Collects the sources that contributed bytes, most recent last. */
      readonly contributors: Set<BlobSource>
      readonly mayMix: boolean
      readonly signal: AbortSignal
      readonly meter: FetchProgressListener | undefined
    },
  ): AsyncIterable<Uint8Array> {
    const { contributors, mayMix, signal, meter } = options
    const { clock, log } = this.#deps
    return streamFromSources({ clock, log, health: this.#health }, sourceQueue, ref, {
      mayMix,
      signal,
      onPiece: (source, byteCount, usedBytes) => {
        this.totals[source.kind] += byteCount
        meter?.came(byteCount)
        if (usedBytes === 0) return
        contributors.delete(source)
        contributors.add(source)
      },
    })
  }

  async fetchAll(refs: readonly BlobRef[], options: BatchOptions): Promise<FetchedBytes> {
    const lacking = await this.#store.missing(refs)
    const missing = lacking.filter(({ digest, size }) => digest !== EMPTY_DIGEST || size > 0)
    if (missing.length < lacking.length) await this.#putEmpty()
    const located = this.#locator(missing, options)
    const sum = { local: 0, peer: 0, mirror: 0 }
    for (const { size } of new Map(refs.map((ref) => [ref.digest, ref])).values()) sum.local += size
    for (const { size } of missing) sum.local -= size
    options.meter?.missing(missing.reduce((total, { size }) => total + size, 0))
    const add = ({ local, peer, mirror }: FetchedBytes): void => {
      sum.local += local
      sum.peer += peer
      sum.mirror += mirror
    }
    const work = [
      ...splitIntoBatches(missing.filter((ref) => ref.size <= SMALL_BLOB_BYTES_MAX)),
      ...missing.filter((ref) => ref.size > SMALL_BLOB_BYTES_MAX).map((ref) => [ref]),
    ]
    await mapLimited(work, SLOTS, async (batch) => {
      const [first, ...others] = batch
      if (
        first !== undefined &&
        others.length === 0 &&
        (options.listings === undefined || first.size > SMALL_BLOB_BYTES_MAX)
      )
        add(await this.#fetchOnce(first, options, located))
      else for (const fetched of await this.#fetchBatch(batch, options, located)) add(fetched)
    })
    return sum
  }

  /** Fetches small blobs as a batch from sources that support batches, then the rest individually. */
  async #fetchBatch(
    batch: readonly BlobRef[],
    options: BatchOptions,
    located: AskLocations,
  ): Promise<FetchedBytes[]> {
    const mine = batch.filter(({ digest }) => !this.#flights.has(digest))
    const mineAsked = new Set(mine)
    const done = new Map<Digest, FetchedBytes>()
    const sourceQueue = this.#trail(
      mine,
      options,
      located,
      new Map(),
      (source) => source.fetchMany !== undefined,
    )
    // Concurrent fetches of these blobs wait for the whole batch, which is short.
    await this.#fly(mine, this.#fetchTogether(mine, done, sourceQueue, options))
    const rest = batch.filter(({ digest }) => !done.has(digest))
    // Skip the sources that already got the batch request.
    const later = await mapLimited(rest, SLOTS, (ref) =>
      this.#fetchOnce(ref, options, located, mineAsked.has(ref) ? sourceQueue.results : new Map()),
    )
    return [...done.values(), ...later]
  }

  async #fetchTogether(
    refs: readonly BlobRef[],
    done: Map<Digest, FetchedBytes>,
    sourceQueue: SourceQueue,
    options: BatchOptions,
  ): Promise<void> {
    const { signal, meter, listings } = options
    const rest = new Map(refs.map((ref) => [ref.digest, ref]))
    if (rest.size === 0) return
    const slots = slotsFor(refs, options)
    await this.#semaphore.acquire(slots, signal)
    try {
      while (rest.size > 0) {
        const winning = await hedgedFetch(
          { clock: this.#deps.clock, health: this.#health },
          sourceQueue,
          async (source, sourceSignal) => {
            const asked = [...rest.values()]
            if (source.lacksAll?.(asked) === true) return undefined
            const bases = listings && this.#recent.basesFor(source.name)
            return source.fetchMany?.(asked, { signal: sourceSignal, bases })
          },
          { signal },
        )
        if (winning === undefined) return
        await this.#takeBatch(winning.source, winning.items, {
          rest,
          done,
          sourceQueue,
          signal,
          meter,
          listings,
        }).finally(() => winning.close())
      }
    } finally {
      this.#semaphore.release(slots)
    }
  }

  /** Stores the blobs of `rest` that the source delivers, and records why any are missing. */
  async #takeBatch(
    source: BlobSource,
    items: AsyncIterable<{ readonly ref: BlobRef; readonly bytes: Uint8Array }>,
    state: {
      readonly rest: Map<Digest, BlobRef>
      readonly done: Map<Digest, FetchedBytes>
      readonly sourceQueue: SourceQueue
      readonly signal: AbortSignal
      readonly meter: FetchProgressListener | undefined
      readonly listings: ReceivedListings | undefined
    },
  ): Promise<void> {
    const { rest, done, sourceQueue, signal, meter, listings } = state
    const iterator = items[Symbol.asyncIterator]()
    const puts = new ConcurrentBlobWriter(this.#store, (ref) => {
      rest.delete(ref.digest)
      done.set(ref.digest, allFrom(source.kind, ref))
    })
    let end: SourceError | 'all' | 'some' = 'all'
    const expectsMore = (): boolean => listings !== undefined || rest.size > puts.count
    try {
      while (expectsMore() && puts.failure === undefined) {
        const next = await iterator.next().catch((error: unknown) => asSourceError(error))
        signal.throwIfAborted()
        if (next instanceof SourceError || next.done === true) {
          end = next instanceof SourceError ? next : 'some'
          break
        }
        const { ref, bytes } = next.value
        this.totals[source.kind] += bytes.byteLength
        meter?.came(bytes.byteLength)
        const isAsked = rest.get(ref.digest)?.size === ref.size
        if (!isAsked && listings?.isExpected(ref) !== true) continue
        listings?.add(source.name, next.value)
        if (isAsked || !(await this.#store.has(ref.digest))) await puts.add(ref, bytes)
      }
    } finally {
      await puts.settle()
      await iterator.return?.()
    }
    if (end === 'some' && rest.size === 0) end = 'all'
    const { failure } = puts
    if (failure !== undefined) {
      if (!hasCode(failure.error, 'MESH0502')) throw failure.error
      this.#noteWrong(sourceQueue, source, failure.digest, failure.error)
    } else if (end === 'all') this.#health.noteHit(source)
    else if (end === 'some') sourceQueue.note(source, SOURCE_LACKS_BLOB)
    else {
      sourceQueue.note(source, end.message)
      this.#health.noteBroken(source, end, this.#deps.clock.nowMs())
    }
  }

  async fetchTrees(entries: readonly Entry[], options: FetchOptions): Promise<FetchedBytes> {
    const walk = new TreeWalk(entries, this.#deps.complete)
    const moved = { peer: 0, mirror: 0 }
    // A node that has the root of a tree has the rest, so only the root is looked up.
    const [only, ...others] = entries
    const root = only === undefined || others.length > 0 ? undefined : blobOf(only)
    const fetch = async (refs: readonly BlobRef[], how: BatchOptions): Promise<void> => {
      const isBelowRoot = root !== undefined && refs[0]?.digest !== root.digest
      const { peer, mirror } = await this.fetchAll(
        refs,
        isBelowRoot ? { ...how, within: root } : how,
      )
      moved.peer += peer
      moved.mirror += mirror
    }
    const listings = new ReceivedListings()
    const enter = async (directory: Directory): Promise<void> =>
      walk.enter(
        directory,
        listings.decoded.get(directory.digest) ?? (await this.#readTree(directory.ref, options)),
      )
    // Each iteration fetches all listings from a peer, or one level from a mirror or an older node.
    for (;;) {
      const absent = await this.#walkStored(walk, enter)
      if (absent.length === 0) break
      await fetch(
        absent.map(({ ref }) => ref),
        { ...options, listings },
      )
      for (const directory of absent) await enter(directory)
    }
    listings.decoded.clear()
    const roots = entries.flatMap((entry) => (entry.kind === 'dir' ? [entry.digest] : []))
    this.#recent.add(roots, { isLarge: walk.isLarge, senders: listings.senders })
    const files = await this.#store.missing(walk.files)
    if (files.length > 0) {
      await options.copyLocal?.(walk.placed(files), options.signal)
      await fetch(files, options)
    }
    walk.finish()
    return { local: Math.max(0, walk.bytes - moved.peer - moved.mirror), ...moved }
  }

  /** Walks as far as the store has the listings, and returns the directories at which it stopped. */
  async #walkStored(
    walk: TreeWalk,
    enter: (directory: Directory) => Promise<void>,
  ): Promise<Directory[]> {
    const absent: Directory[] = []
    for (let level = walk.takeFound(); level.length > 0; level = walk.takeFound()) {
      const missing = await this.#store.missing(level.map(({ ref }) => ref))
      const digests = new Set(missing.map(({ digest }) => digest))
      for (const directory of level)
        if (digests.has(directory.digest)) absent.push(directory)
        else await enter(directory)
    }
    return absent
  }

  async #readTree(ref: BlobRef, options: FetchOptions): Promise<Tree> {
    if (ref.size > OBJECT_BYTES_MAX)
      throw new MeshError(
        'MESH0210',
        `a tree claims ${ref.size} bytes, the limit is ${OBJECT_BYTES_MAX}`,
      )
    for (let refetches = 0; ; refetches++) {
      const tree = await this.listings.read(ref.digest)
      if (tree !== undefined) return tree
      if (refetches === REFETCHES_MAX)
        throw new MeshError(
          'MESH0503',
          `the directory ${cidOf(ref.digest, 'object')} was fetched ${REFETCHES_MAX} more times, and the store lost it each time before it could be read`,
          { hints: ['see what fills the store: mesh du'] },
        )
      await this.fetch(ref, options) // The listing was evicted since it was fetched.
    }
  }

  #trail(
    refs: readonly BlobRef[],
    options: FetchOptions,
    located: AskLocations,
    results: ReadonlyMap<string, string>,
    isFit: (source: BlobSource) => boolean = () => true,
  ): SourceQueue {
    const { hints = [], relay } = options
    const others = async (): Promise<readonly BlobSource[]> => {
      const sources = await located()
      return [...new Set(refs.flatMap(({ digest }) => sources.get(digest) ?? []))]
    }
    const fit =
      (stage: () => Promise<readonly BlobSource[]>): (() => Promise<readonly BlobSource[]>) =>
      async () =>
        (await stage()).filter(isFit)
    const mayHave = ({ name }: BlobSource): boolean =>
      sourceQueue.results.get(name) !== SOURCE_LACKS_BLOB
    const sourceQueue: SourceQueue = new SourceQueue(
      { health: this.#health },
      [async () => [...(relay?.found ?? []), ...hints], others, async () => this.#mirrors].map(fit),
      results,
      relay && fit(async () => relay.find([...hints, ...(await others())].filter(mayHave))),
    )
    return sourceQueue
  }

  /** Returns a lazy, memoized lookup of the blobs' locations. A failed lookup yields no sources. */
  #locator(refs: readonly BlobRef[], { within: tree, signal }: FetchOptions): AskLocations {
    const { locate, clock, log } = this.#deps
    let answer: Promise<ReadonlyMap<Digest, readonly BlobSource[]>> | undefined
    const ask = async (): Promise<ReadonlyMap<Digest, readonly BlobSource[]>> => {
      if (locate === undefined) return new Map()
      try {
        return await awaitWithTimeout(
          clock,
          locate(refs, { within: tree, signal }),
          LOCATE_MS,
          () => new Error(`no answer in ${LOCATE_MS} ms`),
        )
      } catch (error) {
        signal.throwIfAborted()
        log.debug({ err: error, count: refs.length }, 'blobs could not be located')
        return new Map()
      }
    }
    return () => (answer ??= ask())
  }
}

/** Returns the concurrency permits to take; more without a known peer, as the source may be a public mirror. */
function slotsFor(refs: readonly BlobRef[], { hints = [] }: FetchOptions): number {
  if (!hints.some(({ kind }) => kind === 'peer')) return SLOTS_PER_REQUEST_MAX
  const byteCount = refs.reduce((sum, { size }) => sum + Math.max(size, BLOB_BYTES_MIN), 0)
  return Math.min(SLOTS_PER_REQUEST_MAX, Math.ceil(byteCount / SLOT_BYTES))
}

function allFrom(from: keyof FetchedBytes, { size }: BlobRef): FetchedBytes {
  return { local: 0, peer: 0, mirror: 0, [from]: size }
}
