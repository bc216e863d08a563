/**
 * Locates blobs with few queries. Concurrent lookups are deduplicated and batched, and misses are
 * cached. Blobs unknown to the index are looked for on the store nodes, with one batched `have` each.
 *
 * Results are only hints for the fetcher. An unreachable peer causes no error.
 */
import type { Logger } from 'pino'
import { deadline, type Clock, type Timer } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import type { BlobRef, Digest } from '../wire/core/digest.ts'
import type { PeerRecord } from '../wire/trust/peer-record.ts'
import {
  STALE_LOCATIONS_MAX,
  LOCATE_ITEMS_MAX,
  type BlobLocations,
  type LocateBlobsRequest,
} from '../wire/work/work-messages.ts'
import { BlobMissCache, type PossibleHolders } from './blob-miss-cache.ts'
import { BoundedMap } from '../base/bounded-map.ts'
import { raceWithAbort } from '../base/or-aborted.ts'
import { StoreProber } from './store-prober.ts'
import { ANNOUNCE_BYTES_MIN } from '../wire/core/announcement.ts'

const ASK_MS = 5_000
/** Lookups of up to this many blobs ask to be notified when a missing one appears; larger ones only after a repeat miss. */
const WATCHED_AT_ONCE_MAX = 16
/** Maximum number of concurrent lookups; further ones report no providers. */
const SEARCHES_MAX = 1_000_000
/** Batching delay for reports that a peer lacks a blob. */
const ABSENT_MS = 2_000

/** How long locations pushed by the index are cached. */
const TOLD_MS = 10_000
const TOLD_MAX = 1_024

interface BlobLookupsDeps {
  readonly clock: Clock
  readonly log: Logger
  /** Until this is true, lookups find nothing and send nothing. */
  readonly hasIndex: () => boolean
  readonly ask: (question: LocateBlobsRequest, signal: AbortSignal) => Promise<BlobLocations>
  /** Queries a store node; returns one flag per digest. */
  readonly has: (
    store: PeerRecord,
    digests: readonly Digest[],
    signal: AbortSignal,
  ) => Promise<readonly boolean[]>
}

interface Found extends PossibleHolders {
  /** Peers that should have the blob, best first. */
  readonly providers: readonly PeerRecord[]
  /** Peers that are currently fetching the blob. */
  readonly swarm: readonly PeerRecord[]
  /** Store nodes to try if no provider is known. */
  readonly stores: readonly PeerRecord[]
}

interface Flight {
  readonly ref: BlobRef
  readonly found: Promise<Found>
  readonly settle: (found: Found) => void
  /** Whether the blob may have appeared during the lookup, so that a miss must not be cached. */
  hasAppeared: boolean
}

const NOBODY: Found = { providers: [], perhaps: [], away: [], swarm: [], stores: [] }

export class BlobLookups implements Disposable {
  readonly #deps: BlobLookupsDeps
  readonly #lifetime = new AbortController()
  readonly #stores: StoreProber
  readonly #missCache = new BlobMissCache()
  readonly #told = new BoundedMap<Digest, { readonly found: Found; readonly untilMs: number }>(
    TOLD_MAX,
  )
  readonly #flights = new Map<Digest, Flight>()
  /** Lookups waiting to be sent in the next batch. */
  #gathered: Flight[] = []
  readonly #absent: [Digest, string][] = []
  #absentTimer: Timer | undefined
  readonly #counts = { questions: 0, digests: 0 }

  constructor(deps: BlobLookupsDeps) {
    this.#deps = deps
    this.#stores = new StoreProber(deps, this.#lifetime.signal)
  }

  /** Total queries to the index, queries to store nodes, and digests looked up. */
  get counts(): { readonly questions: number; readonly haves: number; readonly digests: number } {
    return { ...this.#counts, haves: this.#stores.haves }
  }

  /**
   * Finds the providers of `refs`. If they belong to the tree `within`, small blobs are assumed to be wherever the tree
   * is. Throws only if `signal` aborts.
   */
  async locate(
    refs: readonly BlobRef[],
    options: { readonly within?: BlobRef | undefined; readonly signal: AbortSignal },
  ): Promise<BlobLocations> {
    const { within, signal } = options
    const found = new Map<Digest, Found>()
    const isUnannounced = ({ digest, size }: BlobRef): boolean =>
      within !== undefined && digest !== within.digest && size < ANNOUNCE_BYTES_MIN
    const unannounced = refs.filter(isUnannounced)
    await this.#searchAll(
      [
        ...refs.filter((ref) => !isUnannounced(ref)),
        ...(within !== undefined && unannounced.length > 0 ? [within] : []),
      ],
      found,
      signal,
    )
    const root = (within === undefined ? undefined : found.get(within.digest)) ?? NOBODY
    if (root.providers.length === 0) await this.#searchAll(unannounced, found, signal)
    else
      for (const { digest } of refs) {
        const one = found.get(digest) ?? { ...NOBODY, perhaps: root.stores }
        if (isNobody(one)) found.set(digest, { ...one, providers: root.providers })
      }
    return asLocated(found, refs)
  }

  /** Invalidates cached misses for blobs that the index now has a provider for. */
  appeared(digests: Iterable<Digest>): void {
    for (const digest of digests) {
      this.#missCache.delete(digest)
      const flight = this.#flights.get(digest)
      if (flight !== undefined) flight.hasAppeared = true
    }
  }

  /** Makes the next lookup of these blobs ask the index. */
  forget(digests: readonly Digest[]): void {
    for (const digest of digests) this.#told.delete(digest)
    this.appeared(digests)
  }

  /** Caches locations that the index pushed, so that looking them up needs no query. */
  told(places: BlobLocations): void {
    const untilMs = this.#deps.clock.nowMs() + TOLD_MS
    const refs = places.providers.map(([digest]) => ({ digest, size: 0 }))
    for (const [digest, found] of foundIn(places, refs))
      this.#told.setNewest(digest, { found, untilMs })
  }

  /** Clears all cached misses. Call after connecting to an index node, which may know more. */
  forgetNobody(): void {
    this.#missCache.clear()
    for (const flight of this.#flights.values()) flight.hasAppeared = true
  }

  /** Reports to the index that a peer did not have a blob. Reports are batched; on overflow the oldest is dropped. */
  absent(digest: Digest, peerId: string): void {
    if (this.#absent.length >= STALE_LOCATIONS_MAX) this.#absent.shift()
    this.#absent.push([digest, peerId])
    this.#told.delete(digest)
    this.#absentTimer ??= this.#deps.clock.setTimer(ABSENT_MS, () => {
      this.#absentTimer = undefined
      void this.#ask({ ...PLAIN, absent: this.#absent.splice(0) })
    })
  }

  [Symbol.dispose](): void {
    this.#absentTimer?.cancel()
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
  }

  async #searchAll(
    refs: readonly BlobRef[],
    found: Map<Digest, Found>,
    signal: AbortSignal,
  ): Promise<void> {
    const searches = refs.map(async (ref) => found.set(ref.digest, await this.#search(ref)))
    await raceWithAbort(Promise.all(searches), signal)
  }

  /** Looks up one blob's providers as part of the next batch. Never rejects. */
  async #search(ref: BlobRef): Promise<Found> {
    const { digest } = ref
    const told = this.#told.get(digest)
    if (told !== undefined && told.untilMs > this.#deps.clock.nowMs()) return told.found
    const possibleHolders = this.#missCache.find(digest, this.#deps.clock.nowMs())
    if (possibleHolders !== undefined) return { ...NOBODY, ...possibleHolders }
    const existing = this.#flights.get(digest)
    if (existing !== undefined) return existing.found
    if (this.#flights.size >= SEARCHES_MAX) return NOBODY
    const { promise: found, resolve: settle } = Promise.withResolvers<Found>()
    const flight = { ref, found, settle, hasAppeared: false }
    this.#flights.set(digest, flight)
    this.#gathered.push(flight)
    // Batch all lookups made in one turn of the event loop.
    if (this.#gathered.length === 1) setImmediate(() => void this.#fly())
    return found
  }

  async #fly(): Promise<void> {
    const flights = this.#gathered
    this.#gathered = []
    this.#counts.digests += flights.length
    const found = new Map<Digest, Found>()
    const watched = new Set<Digest>()
    try {
      await this.#askIndex(
        flights.map(({ ref }) => ref),
        found,
        watched,
      )
      const unknown = new Map([...found].filter(([, one]) => isNobody(one)))
      const inStores = await this.#stores.ask(unknown)
      const nowMs = this.#deps.clock.nowMs()
      for (const { ref, hasAppeared } of flights) {
        const { digest, size } = ref
        const { have, perhaps } = inStores.get(digest) ?? { have: [], perhaps: [] }
        const { away = [] } = found.get(digest) ?? {}
        if (inStores.has(digest)) found.set(digest, { ...NOBODY, providers: have, perhaps, away })
        // Small blobs are never announced, so subscribing to them would be useless.
        const isWatched = watched.has(digest) && size >= ANNOUNCE_BYTES_MIN
        if (inStores.has(digest) && have.length === 0 && !hasAppeared)
          this.#missCache.note(digest, { isWatched, perhaps, away }, nowMs)
        else if (found.has(digest)) this.#missCache.delete(digest)
      }
    } finally {
      for (const { ref, settle } of flights) {
        this.#flights.delete(ref.digest)
        settle(found.get(ref.digest) ?? NOBODY)
      }
    }
  }

  async #askIndex(
    refs: readonly BlobRef[],
    found: Map<Digest, Found>,
    watched: Set<Digest>,
  ): Promise<void> {
    const isWatched = ({ digest }: BlobRef): boolean =>
      refs.length <= WATCHED_AT_ONCE_MAX || this.#missCache.has(digest)
    for (let at = 0; at < refs.length; at += LOCATE_ITEMS_MAX) {
      const some = refs.slice(at, at + LOCATE_ITEMS_MAX)
      const watch = some.filter(isWatched).map(({ digest }) => digest)
      const answer = await this.#ask({ ...PLAIN, refs: some, watch })
      if (answer === undefined) return
      for (const digest of answer.watching ?? []) watched.add(digest)
      for (const [digest, one] of foundIn(answer, some)) found.set(digest, one)
    }
  }

  /** Queries the index. Returns undefined on failure or timeout. */
  async #ask(question: LocateBlobsRequest): Promise<BlobLocations | undefined> {
    const { clock, log, hasIndex, ask } = this.#deps
    if (!hasIndex()) return undefined
    using limit = deadline(
      clock,
      ASK_MS,
      () => new MeshError('MESH0120', `no answer within ${ASK_MS / 1000} s`),
      this.#lifetime.signal,
    )
    this.#counts.questions += 1
    try {
      return await ask(question, limit.signal)
    } catch (error) {
      log.debug({ err: error }, 'blobs could not be located')
      return undefined
    }
  }
}

const PLAIN: LocateBlobsRequest = { refs: [], entries: [], failed: [], asksStores: true }

const isNobody = ({ providers, swarm }: Found): boolean =>
  providers.length === 0 && swarm.length === 0

/** Splits a response into one entry per requested digest. */
function foundIn(answer: BlobLocations, refs: readonly BlobRef[]): Map<Digest, Found> {
  const peersAt = (indexes: readonly number[] | undefined): PeerRecord[] =>
    (indexes ?? []).flatMap((at) => answer.peers[at] ?? [])
  const providers = new Map(answer.providers)
  const swarm = new Map(answer.swarm)
  const away = new Map(answer.away)
  const stores = peersAt(answer.stores)
  return new Map(
    refs.map(({ digest }) => [
      digest,
      {
        ...NOBODY,
        providers: peersAt(providers.get(digest)),
        swarm: peersAt(swarm.get(digest)),
        away: away.get(digest) ?? [],
        stores,
      },
    ]),
  )
}

function asLocated(found: ReadonlyMap<Digest, Found>, refs: readonly BlobRef[]): BlobLocations {
  const peers: PeerRecord[] = []
  const indexes = new Map<string, number>()
  const indexOf = (peer: PeerRecord): number => {
    const index = indexes.getOrInsertComputed(peer.peerId, () => peers.push(peer) - 1)
    return index
  }
  const providers: BlobLocations['providers'] = []
  const swarm: NonNullable<BlobLocations['swarm']> = []
  const away: NonNullable<BlobLocations['away']> = []
  for (const { digest } of refs) {
    const one = found.get(digest) ?? NOBODY
    const named = new Set([...one.providers, ...one.perhaps].map(indexOf))
    if (named.size > 0) providers.push([digest, [...named]])
    if (one.swarm.length > 0) swarm.push([digest, one.swarm.map(indexOf)])
    if (one.away.length > 0) away.push([digest, [...one.away]])
  }
  return { peers, providers, swarm, away }
}
