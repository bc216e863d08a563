/**
 * Blob transfers of a node: locates and fetches missing blobs, serves blobs to other nodes, and relays trees through
 * store nodes when two peers cannot reach each other.
 */
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import {
  SIZE_QUERY_TIMEOUT_MS,
  SourceError,
  type BlobSource,
  type SizeOptions,
} from '../../store/blob-source.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { BulkPeers } from '../../store/bulk/bulk-peers.ts'
import type { BulkThread } from '../../store/bulk/bulk-thread.ts'
import { openCasLink, type CasLink } from '../../store/cas-link.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'
import type { FetchedBytes } from '../../store/fetch/download.ts'
import type { FetchRelay } from '../../store/fetch/source-plan.ts'
import { hedgedQuery } from '../../store/fetch/hedge.ts'
import { SourceHealth } from '../../store/fetch/source-health.ts'
import {
  SOURCE_LACKS_BLOB,
  BlobUnavailableError,
  SourceQueue,
} from '../../store/fetch/source-queue.ts'
import {
  openFetcher,
  type LocalFileCopier,
  type Fetcher,
  type FetchProgressListener,
} from '../../store/fetcher.ts'
import { openHttpSource, type HttpSource } from '../../store/http-source.ts'
import type { PartialBlob, PartialBlobs } from '../../store/partial/partial-blobs.ts'
import type { SwarmPeer } from '../../store/swarm/swarm-peer.ts'
import { Swarms } from '../../store/swarm/swarms.ts'
import type { BlobEntry } from '../../store/incomplete-entries.ts'
import { ListingSender } from '../../store/trees/listing-sender.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { cidOf, EMPTY_DIGEST, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import { fetchBatchedWithFallback } from '../../store/fetch/batch-fallback.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import {
  LOCATE_ITEMS_MAX,
  type BlobLocations,
  type OptionalWrite,
} from '../../wire/work/work-messages.ts'
import { BlobIndexClient, type HolderIndex } from './blob-index-client.ts'
import { noRouteError, type ChannelKind } from './peer-routes.ts'
import { firstReachableSource, PeerSources, type PeerSourcesDeps } from './peer-sources.ts'
import { ByteCountingStore } from './byte-counting-store.ts'
import { streamBlob } from './stream-blob.ts'
import { StoreRelay } from './store-relay.ts'
import { offerEntries } from './offer-entries.ts'
import { createUploadHandlers } from './upload-handlers.ts'
import { readGrowingBlob, type GrowingBlob } from '../../store/partial/growing-blob.ts'
import type { SizeClaims } from '../../wire/blobs/blob-size.ts'
import { sizeClaimsOf } from './size-claims.ts'

const ENTRIES_AT_ONCE = 8

/** Fails the fetch if no holder is directly reachable, so that the coordinator tries another store node instead. */
const FAIL_WITHOUT_ROUTE: FetchRelay = {
  found: [],
  async find(others) {
    if (others.length === 0 || (await firstReachableSource(others)) !== undefined) return []
    throw noRouteError(others.map(({ name }) => name).join(', '))
  },
}

type ToldSize = readonly [sizeBytes: number, source: BlobSource]

interface SizeQuery extends SizeOptions {
  /** Collects the responses of sources that report no size, keyed by source name. */
  readonly results?: Map<string, string> | undefined
}

interface TransferOptions {
  readonly signal: AbortSignal
  readonly meter?: FetchProgressListener | undefined
  readonly copyLocal?: LocalFileCopier | undefined
  readonly hedgeMs?: number | undefined
  /** Set if nothing waits for the entries. They then must fit into the store's share for optional writes. */
  readonly optional?: OptionalWrite | undefined
}

/** Where a download starts to look. */
interface Route {
  readonly hints: readonly BlobSource[]
  readonly relay: StoreRelay
}

export interface BlobTransfersDeps extends Omit<PeerSourcesDeps, 'wrap'> {
  readonly clock: Clock
  readonly random: Random
  readonly store: BlobStore
  readonly retainers: Pick<FsBlobStore['retainers'], 'use'>
  readonly completeTrees: FsBlobStore['completeTrees']
  readonly space: Pick<FsBlobStore, 'optionalShare' | 'checkRoom'>
  readonly index: HolderIndex
  /** Enables chunked transfer of large blobs. If absent, blobs are fetched whole. */
  readonly chunking?: ChunkTransferDeps | undefined
  /** Set on a store node with a bucket: the bucket as a source, and a store that falls back to the bucket. */
  readonly bucket?: { readonly source: BlobSource; readonly served: BlobStore } | undefined
}

export interface ChunkTransferDeps {
  readonly reserve?: FsBlobStore['reservePartialBlob']
  readonly thread: BulkThread
  readonly self: () => PeerRecord
  readonly partials: PartialBlobs
  readonly chunks: Pick<ChunkIndex, 'listOf' | 'encodedListOf'>
}

export class BlobTransfers implements AsyncDisposable {
  /** The store as served to other nodes; counts the bytes sent. */
  readonly served: ByteCountingStore
  readonly listings: ListingSender
  readonly fetcher: Fetcher
  readonly index: BlobIndexClient
  readonly #deps: BlobTransfersDeps
  readonly #peers: PeerSources
  readonly mirrors: readonly HttpSource[]
  /** Fallback sources, tried after all nodes: the bucket and the mirrors. */
  readonly #outside: readonly BlobSource[]
  readonly health: SourceHealth
  readonly bulk: BulkPeers | undefined
  readonly #swarms: Swarms | undefined
  readonly #isStore: boolean
  /** Bytes downloaded for peers that cannot reach the holder, except those that a coordinator's `pull` reports. */
  forwardedBytes = 0

  constructor(
    deps: BlobTransfersDeps,
    options: {
      readonly selfId: string
      readonly isStore: boolean
      readonly mirrors: readonly string[]
    },
  ) {
    this.#deps = { ...deps, log: deps.log.child({ component: 'blobs' }) }
    this.#isStore = options.isStore
    const wrap = (channel: FrameChannel): CasLink => this.#wrap(channel)
    this.#peers = new PeerSources({ ...this.#deps, wrap }, options.selfId)
    this.served = new ByteCountingStore(deps.bucket?.served ?? deps.store)
    this.listings = new ListingSender(deps.store, (byteCount) => {
      this.served.bytes += byteCount
    })
    this.index = new BlobIndexClient({ ...deps, sourcesOf: (peers) => this.sourcesOf(peers) })
    this.mirrors = options.mirrors.map((url) =>
      openHttpSource({ clock: deps.clock }, { url, kind: 'mirror' }),
    )
    this.#outside = [...(deps.bucket === undefined ? [] : [deps.bucket.source]), ...this.mirrors]
    this.health = new SourceHealth({ random: deps.random })
    this.#swarms = this.#openSwarms(deps.chunking)
    this.bulk =
      deps.chunking &&
      this.#swarms &&
      new BulkPeers({
        ...this.#deps,
        ...deps.chunking,
        server: this.#swarms,
        find: (record) => deps.peers.find(record),
      })
    this.fetcher = openFetcher(
      {
        complete: deps.completeTrees,
        checkRoom: (files) => deps.space.checkRoom(files),
        swarms: this.#swarms,
        reserve: deps.chunking?.reserve,
        health: this.health,
        store: deps.store,
        clock: deps.clock,
        log: this.#deps.log,
        random: deps.random,
        locate: async (refs, asked) => this.#locateSources(refs, asked),
      },
      { mirrors: this.#outside },
    )
  }

  #openSwarms(chunking: ChunkTransferDeps | undefined): Swarms | undefined {
    if (chunking === undefined) return undefined
    return new Swarms({
      ...this.#deps,
      partials: chunking.partials,
      listOf: (digest) => chunking.chunks.listOf(digest),
      peerOf: (source) => this.#peers.ownerOf(source),
      findPeers: (ref, { signal }) => this.#findSwarm(ref, signal),
      onServed: (byteCount) => {
        this.served.bytes += byteCount
      },
    })
  }

  /** Returns the peers that have the blob or are fetching it. The query also adds this node to the swarm. */
  async #findSwarm(ref: BlobRef, signal: AbortSignal): Promise<SwarmPeer[]> {
    const located = await this.index.locate({ refs: [ref], entries: [], failed: [] }, signal)
    const peersAt = (named: BlobLocations['providers']): PeerRecord[] =>
      named.flatMap(([, indexes]) => indexes.flatMap((at) => located.peers[at] ?? []))
    return [
      ...this.#peers.swarmPeers(peersAt(located.providers), true),
      ...this.#peers.swarmPeers(peersAt(located.swarm ?? []), false),
    ]
  }

  /** Payload sent to and received from other nodes and mirrors since the start. */
  get movedBytes(): number {
    return this.served.bytes + this.fetcher.totals.peer + this.fetcher.totals.mirror
  }

  /**
   * Fetches the entries and their contents from `peers`, other holders or mirrors, or through a store node that both
   * sides can reach. The entries are fetched as a batch, so `peers` should have them all. Throws MESH0501.
   */
  async obtain(
    entries: readonly Entry[],
    { peers, ...options }: TransferOptions & { readonly peers: readonly PeerRecord[] },
  ): Promise<FetchedBytes> {
    using relay = this.#openRelay(entries, options.signal)
    return await this.#obtain(entries, { ...options, hints: this.sourcesOf(peers), relay })
  }

  /** Like `obtain`, for an entry that no node announces, because it lies inside `tree`. */
  async obtainWithin(
    entry: Entry,
    tree: BlobRef,
    { peers, signal }: { readonly peers: readonly PeerRecord[]; readonly signal: AbortSignal },
  ): Promise<FetchedBytes> {
    const { sources } = await this.#holdersOf(tree.digest, signal)
    const hints = [...sources, ...this.sourcesOf(peers)]
    using relay = this.#openRelay([{ kind: 'dir', ...tree }], signal)
    return await this.#obtain([entry], { hints, relay, within: tree.digest, signal })
  }

  async #obtain(
    entries: readonly Entry[],
    options: Route & TransferOptions & { readonly within?: Digest | undefined },
  ): Promise<FetchedBytes> {
    const { hints, relay, signal, meter, copyLocal, hedgeMs, optional } = options
    try {
      return await this.#fetchOrSearch(entries, options, (route) =>
        this.#fetchTrees(entries, { ...route, signal, meter, copyLocal, hedgeMs, optional }),
      )
    } catch (error) {
      if (!(error instanceof MeshError) || error.code !== 'MESH0501') throw error
      signal.throwIfAborted()
      const stores = await relay.use(hints)
      if (stores.length === 0) throw error
      return await this.#fetchTrees(entries, { hints: stores, signal, meter, copyLocal, optional })
    }
  }

  /**
   * Runs `fetch`. If no source delivers, searches the mesh for the entries and for the tree `within`, and runs it once
   * more if that finds other holders. So no download depends on when its blobs are announced.
   */
  async #fetchOrSearch<T>(
    entries: readonly Entry[],
    options: Route & { readonly within?: Digest | undefined; readonly signal: AbortSignal },
    fetch: (route: Route) => Promise<T>,
  ): Promise<T> {
    const { hints, relay, within, signal } = options
    try {
      return await fetch({ hints, relay })
    } catch (error) {
      if (!(error instanceof BlobUnavailableError)) throw error
      const roots = entries.flatMap((entry) => blobOf(entry)?.digest ?? [])
      // The blob that failed comes first, because a search has a size limit.
      const digests = new Set([error.digest, ...(within === undefined ? [] : [within]), ...roots])
      const found = await this.#searchUntried([...digests], error.results, signal)
      if (found.length === 0) throw error
      // A relay copies only once, and the first may have done so without these holders.
      using secondRelay = this.#openRelay(entries, signal)
      return await fetch({ hints: [...found, ...hints], relay: secondRelay })
    }
  }

  /** Searches the mesh, and returns the sources of the holders that have no result in `tried`. */
  async #searchUntried(
    digests: readonly Digest[],
    tried: ReadonlyMap<string, string>,
    signal: AbortSignal,
  ): Promise<BlobSource[]> {
    return (await this.index.search(digests, signal))
      .map((holder) => this.sourcesOf([holder]))
      .filter((sources) => !sources.some(({ name }) => tried.has(name)))
      .flat()
  }

  #openRelay(entries: readonly Entry[], signal: AbortSignal): StoreRelay {
    return new StoreRelay(
      { log: this.#deps.log, health: this.health, index: this.index, peers: this.#peers },
      // An index query has a size limit; the fetcher looks up the remaining entries one by one.
      { entries: entries.slice(0, LOCATE_ITEMS_MAX), signal },
    )
  }

  async #fetchTrees(
    entries: readonly Entry[],
    options: Parameters<Fetcher['fetchTrees']>[1] & Pick<TransferOptions, 'optional'>,
  ): Promise<FetchedBytes> {
    const { store, retainers, space, completeTrees } = this.#deps
    const { optional } = options
    const trees = entries.filter((entry) => entry.kind === 'dir')
    // The last files of a large tree must not evict its first.
    using _ = retainers.use(trees)
    using allowance = optional && space.optionalShare.open(optional.earlierBytes)
    const absent = optional === undefined ? [] : await store.missing(trees)
    const fetched = await this.fetcher
      .fetchTrees(entries, { ...options, allowance })
      .catch((error: unknown) => {
        // A large listing is announced when it arrives. The coordinator would retain it here, instead of a whole copy.
        const digests = absent.map(({ digest }) => digest)
        this.index.announcer.forget(digests.filter((one) => completeTrees.find(one) === undefined))
        throw error
      })
    for (const root of entries.map(blobOf)) if (root !== undefined) this.#announceRoot(root)
    return fetched
  }

  /** Announces a tree's root. Other nodes locate the blobs of a tree by looking up its root. */
  #announceRoot({ digest, size }: BlobRef): void {
    this.index.announcer.add(digest, size, 'root')
  }

  /** Fetches many entries into the store, batching the index queries. Throws MESH0501. */
  async obtainAll(entries: readonly Entry[], signal: AbortSignal): Promise<void> {
    const refs = entries.flatMap((entry) =>
      entry.kind === 'file' ? [{ digest: entry.digest, size: entry.size }] : [],
    )
    let rest = entries
    using relay = this.#openRelay(entries, signal)
    try {
      await this.fetcher.fetchAll(refs, { relay, signal })
      for (const ref of refs) this.#announceRoot(ref)
      rest = entries.filter(({ kind }) => kind === 'dir')
    } catch (error) {
      signal.throwIfAborted()
      this.#deps.log.debug({ err: error }, 'blobs are fetched one by one')
    }
    await mapLimited(rest, ENTRIES_AT_ONCE, async (entry) => {
      // If relaying the whole batch failed, a single lost entry may be the cause, so relay each separately.
      if (!relay.isUsed || relay.found.length > 0)
        try {
          return await this.#obtain([entry], { hints: [], relay, signal })
        } catch (error) {
          signal.throwIfAborted()
          if (!hasCode(error, 'MESH0501') || entries.length === 1) throw error
        }
      return await this.obtain([entry], { peers: [], signal })
    })
  }

  /**
   * Like `obtain`, for one blob of possibly unknown size, or for a whole tree if `isTree` is set. `within` is a tree
   * that contains the blob. Returns undefined if no node has the blob; throws MESH0501 if a possible holder fails to
   * serve it.
   */
  async obtainBlob(
    digest: Digest,
    {
      size,
      isTree = false,
      within,
    }: {
      readonly size: number | undefined
      readonly isTree?: boolean
      readonly within?: Digest | undefined
    },
    signal: AbortSignal,
  ): Promise<BlobRef | undefined> {
    const { store } = this.#deps
    // Check the local copy first, so that a corrupt blob is fetched again like a missing one instead of being sent.
    const [lacking] = await store.missing([{ digest, size: size ?? 0 }])
    const own = lacking === undefined ? await store.sizeOf(digest) : undefined
    if (own !== undefined && !isTree) return { digest, size: own }
    const known = own ?? size ?? (digest === EMPTY_DIGEST ? 0 : undefined)
    if (known !== undefined)
      return this.#obtainSized({ digest, size: known }, { isTree, within, signal })
    const wrong = new Map<number, BlobSource>()
    const results = new Map<string, string>()
    // If all sizes fail, report the smallest: a source that claims a huge one must not make the disk look full.
    let smallest: { readonly size: number; readonly error: unknown } | undefined
    for await (const [told, source] of this.#toldSizesOrSearch(digest, results, signal)) {
      if (wrong.has(told)) continue
      try {
        const ref = await this.#obtainSized({ digest, size: told }, { isTree, signal })
        for (const liar of wrong.values()) this.#noteWrongSize(liar, digest)
        return ref
      } catch (error) {
        signal.throwIfAborted()
        wrong.set(told, source)
        if (smallest === undefined || told < smallest.size) smallest = { size: told, error }
      }
    }
    if (smallest !== undefined) throw smallest.error
    // Ignore failed mirrors: whether the mesh itself has the blob does not depend on them.
    const mirrors = new Set(this.mirrors.map(({ name }) => name))
    const isDoubtful = [...results].some(
      ([name, result]) => result !== SOURCE_LACKS_BLOB && !mirrors.has(name),
    )
    if (isDoubtful) throw new BlobUnavailableError(digest, cidOf(digest), results)
    return undefined
  }

  /** Returns a reader as soon as `download` fetches the blob in chunks; undefined if it ends without that. */
  async follow(digest: Digest, download: Promise<unknown>): Promise<GrowingBlob | undefined> {
    const begun = Promise.withResolvers<PartialBlob | undefined>()
    using _ = this.#swarms?.onEntered(digest, () => {
      const found = this.#deps.chunking?.partials.find(digest)
      if (found !== undefined) begun.resolve(found)
    })
    const partial = await Promise.race([begun.promise, download.then(() => undefined)])
    return partial && { ref: partial.ref, bytes: readGrowingBlob(this.#deps, partial, download) }
  }

  async #obtainSized(
    ref: BlobRef,
    {
      isTree,
      within = isTree ? ref.digest : undefined,
      signal,
    }: {
      readonly isTree: boolean
      readonly within?: Digest | undefined
      readonly signal: AbortSignal
    },
  ): Promise<BlobRef> {
    const entry: Entry = isTree
      ? { kind: 'dir', ...ref }
      : { kind: 'file', ...ref, executable: false }
    // The index does not list the blobs inside a tree, so try the nodes that have the tree.
    const { sources: hints } = await this.#holdersOf(within, signal)
    using relay = this.#openRelay([entry], signal)
    await this.#obtain([entry], { hints, relay, within, signal })
    return ref
  }

  /** Fetches some blobs of a tree, and nothing below them. The tree is not announced. Throws MESH0501. */
  async obtainFromTree(
    blobs: readonly BlobRef[],
    tree: BlobRef | undefined,
    signal: AbortSignal,
  ): Promise<void> {
    const refs = blobs.map(({ digest, size }) => ({ digest, size }))
    const { sources: hints } = await this.#holdersOf(tree?.digest, signal)
    const entries: Entry[] =
      tree === undefined
        ? refs.map(({ digest, size }) => ({ kind: 'file', digest, size, executable: false }))
        : [{ kind: 'dir', ...tree }]
    using relay = this.#openRelay(entries, signal)
    await this.#fetchOrSearch(entries, { hints, relay, signal }, (route) =>
      this.fetcher.fetchAll(refs, { ...route, signal }),
    )
  }

  /** Reads a blob of `tree` from a holder, and does not store it. Only its end is verified. Throws MESH0501. */
  async *streamFromTree(
    ref: BlobRef,
    tree: BlobRef,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const { sources } = await this.#holdersOf(tree.digest, signal)
    for await (const [size, source] of this.#sizesAt([...sources, ...this.#outside], ref.digest, {
      signal,
    }))
      if (size === ref.size) return yield* streamBlob(this.#deps.clock, source, ref, signal)
    throw new MeshError('MESH0501', `no node has ${cidOf(ref.digest)}`)
  }

  /** Whether another node, the bucket or a mirror says that it has the entry. `within` is a tree that contains it. */
  async isHeld(
    { kind, digest, size }: BlobEntry,
    signal: AbortSignal,
    within?: Digest,
  ): Promise<boolean> {
    const { sources } = await this.#holdersOf(within, signal)
    const query = { signal, isWholeTree: kind === 'dir' }
    for await (const [told] of this.#sizesAt(sources, digest, query)) if (told === size) return true
    for await (const [told] of this.#toldSizes(digest, query)) if (told === size) return true
    return false
  }

  /** Returns the blob's size in this store, and at the bucket and the mirrors. */
  sizeClaimsOf(digest: Digest, signal: AbortSignal): Promise<SizeClaims> {
    const { clock, store } = this.#deps
    return sizeClaimsOf(
      { clock, store, health: this.health, mirrors: this.#outside },
      digest,
      signal,
    )
  }

  async #holdersOf(
    digest: Digest | undefined,
    signal: AbortSignal,
  ): Promise<{ readonly peers: readonly PeerRecord[]; readonly sources: readonly BlobSource[] }> {
    if (digest === undefined) return { peers: [], sources: [] }
    const refs = [{ digest, size: 0 }]
    const located = await this.index.locate({ refs, entries: [], failed: [] }, signal)
    const { peers } = located
    return { peers, sources: [...this.sourcesOf(peers), ...awayIn(located, digest)] }
  }

  #noteWrongSize(source: BlobSource, digest: Digest): void {
    const reason = `told a wrong size of ${cidOf(digest)}`
    this.health.note(source, 'wrong', this.#deps.clock.nowMs(), reason)
    this.#deps.log.warn({ source: source.name }, reason)
  }

  /**
   * Yields the sizes that nodes and mirrors report for the blob, over any route. A size is unverified until the blob is
   * fetched. `results` collects the responses of sources that report no size.
   */
  async *#toldSizes(digest: Digest, query: SizeQuery): AsyncGenerator<ToldSize> {
    const { signal } = query
    const { peers, sources: near } = await this.#holdersOf(digest, signal)
    using relay = this.#openRelay([{ kind: 'file', digest, size: 0, executable: false }], signal)
    const lastly = (): Promise<readonly BlobSource[]> => relay.find(near)
    yield* this.#sizesAt([...near, ...this.#outside], digest, { ...query, lastly })
    // A relay would copy only the listing.
    if (peers.length === 0 || query.isWholeTree === true) return
    const early = await relay.askWhileCopying((source) => this.#sizeAt([source], digest, signal))
    if (early !== undefined) yield early
    yield* this.#sizesAt(await relay.use(near), digest, query)
  }

  /** Like `#toldSizes`, and goes on with the holders that only a search finds. */
  async *#toldSizesOrSearch(
    digest: Digest,
    results: Map<string, string>,
    signal: AbortSignal,
  ): AsyncGenerator<ToldSize> {
    yield* this.#toldSizes(digest, { results, signal })
    if ((await this.#searchUntried([digest], results, signal)).length > 0)
      yield* this.#toldSizes(digest, { results, signal })
  }

  async *#sizesAt(
    sources: readonly BlobSource[],
    digest: Digest,
    options: SizeQuery & { readonly lastly?: () => Promise<readonly BlobSource[]> },
  ): AsyncGenerator<ToldSize> {
    const { clock } = this.#deps
    const { health } = this
    const { lastly, results, signal, isWholeTree } = options
    const sourceQueue = new SourceQueue({ health }, [async () => sources], new Map(), lastly)
    for (;;) {
      const told = await hedgedQuery(
        { clock, health },
        sourceQueue,
        (source, sourceSignal) => source.sizeOf?.(digest, { signal: sourceSignal, isWholeTree }),
        { signal, limitMs: () => SIZE_QUERY_TIMEOUT_MS },
      )
      if (told === undefined) {
        for (const [name, result] of sourceQueue.results) results?.set(name, result)
        return
      }
      yield told
    }
  }

  async #locateSources(
    refs: readonly BlobRef[],
    options: { readonly within?: BlobRef | undefined; readonly signal: AbortSignal },
  ): Promise<ReadonlyMap<Digest, readonly BlobSource[]>> {
    const { within, signal } = options
    const query = { refs, entries: [], failed: [], ...(within === undefined ? {} : { within }) }
    const located = await this.index.locate(query, signal)
    const found = new Map<Digest, readonly BlobSource[]>()
    // The blobs of a large tree share a few sets of holders, so cache the sources per set.
    const places = new Map<string, readonly BlobSource[]>()
    for (const [digest, indexes] of located.providers) {
      const place = indexes.join()
      const sources =
        places.get(place) ?? this.sourcesOf(indexes.flatMap((at) => located.peers[at] ?? []))
      places.set(place, sources)
      found.set(digest, sources)
    }
    for (const [digest] of located.away ?? [])
      found.set(digest, [...(found.get(digest) ?? []), ...awayIn(located, digest)])
    return found
  }

  /** Returns the blob sources for reading from `peers`, best first. */
  sourcesOf(peers: readonly PeerRecord[]): BlobSource[] {
    return this.#peers.of(peers)
  }

  accept(channel: FrameChannel): void {
    this.#peers.accept(channel)
  }

  #wrap(channel: FrameChannel): CasLink {
    const { clock, log, chunking } = this.#deps
    const encodedListOf = chunking?.chunks.encodedListOf.bind(chunking.chunks)
    return openCasLink(
      { channel, clock, log },
      {
        store: this.served,
        swarms: this.#swarms,
        listings: this.listings,
        bulk: this.bulk,
        encodedListOf,
        // Only store nodes accept uploads: no other role holds blobs on behalf of other nodes.
        ...(this.#isStore
          ? createUploadHandlers({
              fetcher: this.fetcher,
              swarms: this.#swarms,
              encodedListOf,
              sourcesOf: (peers) => this.sourcesOf(peers),
              sizeAt: async (sources, digest, signal) =>
                (await this.#sizeAt(sources, digest, signal))?.[0],
              retainers: this.#deps.retainers,
              announce: (root) => this.index.announcer.publish([root]),
              onForwarded: (byteCount) => {
                this.forwardedBytes += byteCount
              },
            })
          : {}),
      },
    )
  }

  /** Fetches the blobs in `refs` that are in this node's bucket. Throws MESH0501. */
  async fromBucket(refs: readonly BlobRef[], signal: AbortSignal): Promise<void> {
    const { source } = this.#deps.bucket ?? {}
    if (source === undefined) return
    const there = refs.filter((ref) => ref.size === 0 || source.lacksAll?.([ref]) === false)
    await this.fetcher.fetchAll(there, { hints: [source], signal })
  }

  /** Fetches trees from the peers. Returns the number of bytes transferred. */
  async pull(
    entries: readonly Entry[],
    from: readonly PeerRecord[],
    { signal, optional }: Pick<TransferOptions, 'signal' | 'optional'>,
  ): Promise<number> {
    const hints = this.sourcesOf(from)
    const sized = await mapLimited(entries, ENTRIES_AT_ONCE, (entry) =>
      this.#withSize(entry, hints, signal),
    )
    // Fail early on blocked routes only if no mirror or bucket could still serve the blobs.
    const relay = this.#outside.length === 0 ? { relay: FAIL_WITHOUT_ROUTE } : {}
    let bytes = 0
    await fetchBatchedWithFallback(sized, async (some) => {
      const rest = optional && { earlierBytes: optional.earlierBytes + bytes }
      const moved = await this.#fetchTrees(some, { hints, signal, optional: rest, ...relay })
      bytes += moved.peer + moved.mirror
    })
    return bytes
  }

  /** Adds the size where the caller knew only the digest. */
  async #withSize(
    entry: Entry,
    sources: readonly BlobSource[],
    signal: AbortSignal,
  ): Promise<Entry> {
    if (entry.kind !== 'file' || entry.size > 0 || entry.digest === EMPTY_DIGEST) return entry
    return { ...entry, size: (await this.#sizeAt(sources, entry.digest, signal))?.[0] ?? 0 }
  }

  async #sizeAt(
    sources: readonly BlobSource[],
    digest: Digest,
    signal: AbortSignal,
  ): Promise<ToldSize | undefined> {
    for await (const told of this.#sizesAt(sources, digest, { signal })) return told
    return undefined
  }

  /** Opens a channel to the node, over a connection that either side dials. Throws MESH0120 if there is no route. */
  openChannel(to: PeerRecord, kind: ChannelKind): Promise<FrameChannel> {
    return this.#peers.openChannel(to, kind)
  }

  /** Dials a peer that needs blobs from this node but cannot connect to it. */
  callBack(to: PeerRecord): Promise<void> {
    return this.#peers.callBack(to)
  }

  /** Uploads trees to a store node, skipping the blobs that it already has. */
  async push(entries: readonly Entry[], to: PeerRecord, signal: AbortSignal): Promise<number> {
    const link = await this.#peers.linkTo(to, signal)
    const before = this.served.bytes
    await offerEntries(this.#deps.store, link, entries, signal)
    return this.served.bytes - before
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.index[Symbol.dispose]()
    this.#swarms?.[Symbol.dispose]()
    await Promise.all([this.#peers, ...this.mirrors].map((each) => each[Symbol.asyncDispose]()))
  }
}

/** Returns always-failing sources for the blob's offline holders, so that the fetch error names them. */
function awayIn({ away }: BlobLocations, digest: Digest): BlobSource[] {
  const fail = (): Promise<never> =>
    Promise.reject(new SourceError('failed', 'has it, and is not connected'))
  const names = new Map(away).get(digest) ?? []
  return names.map((name) => ({ name, kind: 'peer', fetch: fail, sizeOf: fail }))
}
