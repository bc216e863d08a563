/**
 * The entry to the download engine in fetch/ (ADR 4). It divides blobs and trees into downloads of batches, whole blobs
 * and chunks, limits how many run at once, and lets concurrent fetches of a blob share one.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Logger } from 'pino'
import type { Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import type { Random } from '../base/random.ts'
import { mapLimited } from '../io/async/map-limited.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import { isChunked } from '../wire/blobs/chunk-list.ts'
import { cidOf, EMPTY_DIGEST, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { blobOf, type Entry, type Tree } from '../wire/core/tree.ts'
import { CONCURRENT_FETCHES_MAX, SMALL_BLOB_BYTES_MAX, type BlobSource } from './blob-source.ts'
import type { BlobStore } from './blob-store.ts'
import { WeightedSemaphore } from './weighted-semaphore.ts'
import { splitIntoBatches } from './fetch/batches.ts'
import { allFrom, Download, type FetchedBytes } from './fetch/download.ts'
import { downloadBatch } from './fetch/download-batch.ts'
import { downloadChunks, type ChunkTarget } from './fetch/download-chunks.ts'
import { downloadWhole } from './fetch/download-whole.ts'
import { SourcePlan, type LocateSources, type SourcePlanOptions } from './fetch/source-plan.ts'
import { SourceHealth } from './fetch/source-health.ts'
import { raceWithAbort } from '../base/or-aborted.ts'
import type { OptionalAllowance } from './retention/optional-share.ts'
import type { CompleteTrees } from './trees/complete-trees.ts'
import { ReceivedListings } from './trees/received-listings.ts'
import { RecentTrees } from './trees/recent-trees.ts'
import { TreeWalk, type Directory, type FileWithPath } from './trees/tree-walk.ts'
import { DecodedListings } from './trees/decoded-listings.ts'

/** Concurrency permits. A request takes one per MiB, so small requests can also fill a high-latency link. */
const PERMITS = CONCURRENT_FETCHES_MAX
const PERMIT_BYTES = 1024 * 1024
const PERMITS_PER_REQUEST_MAX = 4
/** Minimum size that a blob counts as for the concurrency limit; more tiny blobs would only queue at the stores. */
const BLOB_BYTES_MIN = 4096
/** This many batches at once would pause the main thread, so they are worth a thread from the start. */
const LARGE_BATCHES_MIN = 3
/** Number of directory entries between yields to the event loop. */
const ENTRIES_PER_TURN = 1_000
/** Maximum number of refetches of a directory that is evicted before it is read. */
const REFETCHES_MAX = 3

export interface FetchProgressListener {
  /** Reports additional bytes to download. */
  missing(byteCount: number): void
  /** Reports received bytes. Retried bytes are reported again. */
  came(byteCount: number): void
}

interface FetchOptions extends SourcePlanOptions {
  readonly meter?: FetchProgressListener | undefined
  /** The wait before a second source is asked, for a download that nobody waits for. */
  readonly hedgeMs?: number | undefined
  /** Supplies missing files from the local machine, or from the job's client, before any source is tried. */
  readonly copyLocal?: LocalFileCopier | undefined
  /** For optional trees: it must cover the missing listings, and then the missing files, before they are asked for. */
  readonly allowance?: OptionalAllowance | undefined
}

/** Copies into the store any of `files` that can be had without a download. */
export type LocalFileCopier = (files: readonly FileWithPath[], signal: AbortSignal) => Promise<void>

interface BatchOptions extends FetchOptions {
  /** Collects the subdirectory listings that peers add; set only when fetching directories. */
  readonly listings?: ReceivedListings
  readonly isLarge?: boolean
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

interface FetcherDeps extends ChunkTarget {
  readonly store: BlobStore
  readonly clock: Clock
  readonly log: Logger
  readonly random: Random
  readonly locate?: LocateSources
  /** The store's complete directories. Without them, each fetch walks its whole trees. */
  readonly complete?: CompleteTrees
  /** Throws MESH0503 if the missing files of some trees cannot fit together. */
  readonly checkRoom?: (files: readonly BlobRef[]) => Promise<void>
  /** Source statistics, if shared with other components. */
  readonly health?: SourceHealth
}

export function openFetcher(
  deps: FetcherDeps,
  options: { readonly mirrors?: readonly BlobSource[] } = {},
): Fetcher {
  return new StoreFetcher(deps, options.mirrors ?? [])
}

class StoreFetcher implements Fetcher {
  readonly totals = { peer: 0, mirror: 0, wrong: 0 }
  readonly listings: DecodedListings
  readonly #deps: FetcherDeps & {
    readonly health: SourceHealth
    readonly mirrors: readonly BlobSource[]
  }
  readonly #store: BlobStore
  readonly #semaphore = new WeightedSemaphore({ bytesMax: PERMITS })
  /** Fetches in flight. Only the initiator sees a failure; other waiters then retry on their own. */
  readonly #flights = new Map<Digest, Promise<unknown>>()
  readonly #recent = new RecentTrees()

  constructor(deps: FetcherDeps, mirrors: readonly BlobSource[]) {
    this.#deps = { ...deps, mirrors, health: deps.health ?? new SourceHealth(deps) }
    this.#store = deps.store
    this.listings = new DecodedListings(deps.store)
  }

  fetch(ref: BlobRef, options: FetchOptions): Promise<FetchedBytes> {
    return this.#fetchOnce(ref, options, new SourcePlan(this.#deps, [ref], options))
  }

  async #fetchOnce(
    ref: BlobRef,
    options: FetchOptions,
    sourcePlan: SourcePlan,
    results?: ReadonlyMap<string, string>,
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
        return this.#run([ref], options, async (download) => {
          const inChunks = isChunked(ref.size)
            ? await downloadChunks(download, sourcePlan, ref, this.#deps)
            : undefined
          return (
            inChunks ??
            downloadWhole(download, sourcePlan.queue([ref], { results }), ref, this.#store)
          )
        })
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

  /** Runs a download once it has its permits. Until it ends, other fetches of its blobs wait for it. */
  #run<T>(
    refs: readonly BlobRef[],
    options: FetchOptions,
    work: (download: Download) => Promise<T>,
  ): Promise<T> {
    const { signal, meter, hedgeMs } = options
    const download = new Download(this.#deps, {
      signal,
      hedgeMs,
      onBytes: ({ kind }, byteCount) => {
        this.totals[kind] += byteCount
        meter?.came(byteCount)
      },
      onCorrupt: () => (this.totals.wrong += 1),
    })
    const permits = permitsFor(refs, options)
    const flight = this.#semaphore
      .acquire(permits, signal)
      .then(() => work(download).finally(() => this.#semaphore.release(permits)))
      .finally(() => {
        for (const { digest } of refs) this.#flights.delete(digest)
      })
    for (const { digest } of refs) this.#flights.set(digest, flight)
    return flight
  }

  async fetchAll(refs: readonly BlobRef[], options: BatchOptions): Promise<FetchedBytes> {
    const lacking = await this.#store.missing(refs)
    const missing = lacking.filter(({ digest, size }) => digest !== EMPTY_DIGEST || size > 0)
    if (missing.length < lacking.length) await this.#putEmpty()
    const sourcePlan = new SourcePlan(this.#deps, missing, options)
    const sum = { local: 0, peer: 0, mirror: 0 }
    for (const { size } of new Map(refs.map((ref) => [ref.digest, ref])).values()) sum.local += size
    for (const { size } of missing) sum.local -= size
    options.meter?.missing(missing.reduce((total, { size }) => total + size, 0))
    const add = ({ local, peer, mirror }: FetchedBytes): void => {
      sum.local += local
      sum.peer += peer
      sum.mirror += mirror
    }
    const batches = splitIntoBatches(missing.filter((ref) => ref.size <= SMALL_BLOB_BYTES_MAX))
    const forBatches = { ...options, isLarge: batches.length >= LARGE_BATCHES_MIN }
    const work = [
      ...batches,
      ...missing.filter((ref) => ref.size > SMALL_BLOB_BYTES_MAX).map((ref) => [ref]),
    ]
    await mapLimited(work, PERMITS, async (batch) => {
      const [first, ...others] = batch
      if (
        first !== undefined &&
        others.length === 0 &&
        (options.listings === undefined || first.size > SMALL_BLOB_BYTES_MAX)
      )
        add(await this.#fetchOnce(first, options, sourcePlan))
      else for (const fetched of await this.#fetchBatch(batch, forBatches, sourcePlan)) add(fetched)
    })
    return sum
  }

  /** Fetches small blobs as a batch from sources that support batches, then the rest individually. */
  async #fetchBatch(
    batch: readonly BlobRef[],
    options: BatchOptions,
    sourcePlan: SourcePlan,
  ): Promise<FetchedBytes[]> {
    const mine = batch.filter(({ digest }) => !this.#flights.has(digest))
    const mineAsked = new Set(mine)
    const sourceQueue = sourcePlan.queue(mine, {
      isFit: (source) => source.fetchMany !== undefined,
    })
    const { listings, isLarge = false } = options
    const target = { store: this.#store, recentTrees: this.#recent, listings, isLarge }
    const done =
      mine.length === 0
        ? new Map<Digest, FetchedBytes>()
        : await this.#run(mine, options, (download) =>
            downloadBatch(download, sourceQueue, mine, target),
          )
    const rest = batch.filter(({ digest }) => !done.has(digest))
    // Skip the sources that already got the batch request.
    const later = await mapLimited(rest, PERMITS, (ref) =>
      this.#fetchOnce(
        ref,
        options,
        sourcePlan,
        mineAsked.has(ref) ? sourceQueue.results : undefined,
      ),
    )
    return [...done.values(), ...later]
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
    const admit = (refs: readonly BlobRef[]): Promise<void> | undefined =>
      options.allowance?.add(
        refs.reduce((sum, { size }) => sum + size, 0),
        options.signal,
      )
    const listings = new ReceivedListings()
    let entryCount = 0
    const enter = async (directory: Directory): Promise<void> => {
      const listing =
        listings.decoded.get(directory.digest) ?? (await this.#readTree(directory.ref, options))
      walk.enter(directory, listing)
      if ((entryCount += listing.length) < ENTRIES_PER_TURN) return
      entryCount = 0
      await nextTurn()
    }
    // Each iteration fetches all listings from a peer, or one level from a mirror.
    for (;;) {
      const absent = await this.#walkStored(walk, enter)
      if (absent.length === 0) break
      const refs = absent.map(({ ref }) => ref)
      await admit(refs)
      await fetch(refs, { ...options, listings })
      for (const directory of absent) await enter(directory)
    }
    listings.decoded.clear()
    const roots = entries.flatMap((entry) => (entry.kind === 'dir' ? [entry.digest] : []))
    this.#recent.add(roots, { isLarge: walk.isLarge, senders: listings.senders })
    const files = await this.#store.missing(walk.files)
    if (files.length > 0) {
      await admit(files)
      if (roots.length > 0) await this.#deps.checkRoom?.(withoutRoots(files, entries))
      await options.copyLocal?.(walk.placed(files), options.signal)
      await fetch(files, options)
    }
    const evicted = await this.#store.missing(walk.doubtfulFiles)
    if (evicted.length > 0) await fetch(evicted, options)
    await walk.finish()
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
}

/** A file that is an entry by itself is of use without the others. */
function withoutRoots(files: readonly BlobRef[], entries: readonly Entry[]): readonly BlobRef[] {
  const roots = new Set(entries.flatMap((entry) => (entry.kind === 'file' ? entry.digest : [])))
  return roots.size === 0 ? files : files.filter(({ digest }) => !roots.has(digest))
}

/** Returns the concurrency permits to take; more without a known peer, as the source may be a public mirror. */
function permitsFor(refs: readonly BlobRef[], { hints = [] }: FetchOptions): number {
  if (!hints.some(({ kind }) => kind === 'peer')) return PERMITS_PER_REQUEST_MAX
  const byteCount = refs.reduce((sum, { size }) => sum + Math.max(size, BLOB_BYTES_MIN), 0)
  return Math.min(PERMITS_PER_REQUEST_MAX, Math.ceil(byteCount / PERMIT_BYTES))
}
