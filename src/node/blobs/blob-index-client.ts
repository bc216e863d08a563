/**
 * The client of the blob index, which knows which node has which blob: looks up the blobs of other nodes, and announces
 * those of this node. The index is kept by the parent; a node without a parent keeps it itself.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import type { Random } from '../../base/random.ts'
import { Announcer } from '../../gossip/announcer.ts'
import { BlobLookups } from '../../gossip/blob-lookups.ts'
import { SEARCH_MS } from '../../gossip/holder-search.ts'
import { SourceError, type BlobSource } from '../../store/blob-source.ts'
import type { BlobAnnouncementAck, BlobAnnouncement } from '../../wire/core/announcement.ts'
import { EMPTY_DIGEST, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { Entry } from '../../wire/core/tree.ts'
import {
  LOCATE_ITEMS_MAX,
  type BlobLocations,
  type LocateBlobsRequest,
} from '../../wire/work/work-messages.ts'

/** Access to the index of which node has which blob. Both methods throw if the index is unreachable. */
export interface HolderIndex {
  locate(question: LocateBlobsRequest, signal: AbortSignal): Promise<BlobLocations>
  announce(announcement: BlobAnnouncement, signal: AbortSignal): Promise<BlobAnnouncementAck>
}

export interface LocateQuery {
  readonly refs: readonly BlobRef[]
  /** Trees to copy to a store node, because the peers in `failed` could not serve them. */
  readonly entries: readonly Entry[]
  readonly failed: readonly string[]
  /** The tree that contains `refs`. Small blobs are looked for on the nodes that have this tree. */
  readonly within?: BlobRef
}

interface BlobIndexClientDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly index: HolderIndex
  readonly sourcesOf: (peers: readonly PeerRecord[]) => readonly BlobSource[]
}

/** Placeholder blob for a query that only lists the store nodes. */
const NOTHING = { digest: EMPTY_DIGEST, size: 0 }
const STORES_MS = 10_000
const RETAINERS_ANSWER_MS = 3_000
const SEARCH_ANSWER_MS = SEARCH_MS + 2_000

export class BlobIndexClient implements Disposable {
  /** Must be notified of every blob that this node stores or loses. */
  readonly announcer: Announcer
  readonly #blobLookups: BlobLookups
  readonly #index: HolderIndex
  readonly #clock: Clock
  readonly #log: Logger
  #stores: { readonly all: readonly PeerRecord[]; readonly untilMs: number } | undefined
  #wasReached = false

  constructor({ clock, random, log, index, sourcesOf }: BlobIndexClientDeps) {
    this.#index = index
    this.#clock = clock
    this.#log = log
    this.announcer = new Announcer({
      clock,
      random,
      log: log.child({ component: 'announcer' }),
      send: (announcement, signal) => index.announce(announcement, signal),
    })
    this.#blobLookups = new BlobLookups({
      clock,
      log: log.child({ component: 'finder' }),
      hasIndex: () => this.#wasReached,
      ask: (question, signal) => index.locate(question, signal),
      async has(store, digests, signal) {
        for (const source of sourcesOf([store]))
          if (source.has !== undefined && (await source.isBlocked?.()) !== true)
            return source.has(digests, { signal })
        throw new SourceError('failed', `${store.name} cannot be asked what it has`)
      },
    })
  }

  /** Must be called each time the index becomes reachable. */
  reached(indexNode: string): void {
    this.#wasReached = true
    this.announcer.reached(indexNode)
    this.#blobLookups.forgetNobody()
  }

  /** Handles the index's notification that blobs which were not found earlier now exist. */
  appeared(digests: Parameters<BlobLookups['appeared']>[0]): void {
    this.#blobLookups.appeared(digests)
  }

  /** Caches blob locations that the index pushed ahead of a lookup. */
  told(places: BlobLocations): void {
    this.#blobLookups.told(places)
  }

  /** Numbers of messages sent and digests looked up since startup. */
  get counts(): BlobLookups['counts'] & { readonly announcements: number } {
    return { ...this.#blobLookups.counts, announcements: this.announcer.counts.messages }
  }

  locate(query: LocateQuery, signal: AbortSignal): Promise<BlobLocations> {
    const { refs, entries, failed, within } = query
    // A query that asks for trees to be copied to a store node has a side effect, so it bypasses the lookup cache.
    return entries.length > 0
      ? this.#index.locate({ refs: [...refs], entries: [...entries], failed: [...failed] }, signal)
      : this.#blobLookups.locate(refs, { within, signal })
  }

  /**
   * Returns the holders of the first LOCATE_ITEMS_MAX blobs, including those whose announcements have not arrived. The
   * index asks every node, so this is only for a download that would otherwise fail. Throws only if `signal` aborts.
   */
  async search(digests: readonly Digest[], signal: AbortSignal): Promise<PeerRecord[]> {
    // With a blob's real size, the lookup would make this node a member of its swarm.
    const refs = digests.slice(0, LOCATE_ITEMS_MAX).map((digest) => ({ digest, size: 0 }))
    const late = (): Error =>
      new MeshError('MESH0120', `no answer within ${SEARCH_ANSWER_MS / 1000} s`)
    using limit = deadline(this.#clock, SEARCH_ANSWER_MS, late, signal)
    try {
      const { peers, providers } = await this.#index.locate(
        { refs, entries: [], failed: [], asksStores: true, isSearch: true },
        limit.signal,
      )
      this.#blobLookups.forget(providers.map(([digest]) => digest))
      const holders = new Set(providers.flatMap(([, indexes]) => indexes))
      return peers.filter((_, at) => holders.has(at))
    } catch (error) {
      signal.throwIfAborted()
      this.#log.debug({ err: error }, 'the mesh was not searched for blobs')
      return []
    }
  }

  /** Has the coordinator update retainers. Never rejects, since the caller has to go on without a coordinator too. */
  async updateRetainers(
    update: Pick<LocateBlobsRequest, 'syncLeases' | 'promised'>,
  ): Promise<void> {
    const late = (): Error =>
      new MeshError('MESH0120', `no answer within ${RETAINERS_ANSWER_MS / 1000} s`)
    using limit = deadline(this.#clock, RETAINERS_ANSWER_MS, late)
    try {
      const question = { refs: [], entries: [], failed: [], ...update }
      await raceWithAbort(this.#index.locate(question, limit.signal), limit.signal)
    } catch (error) {
      this.#log.debug({ err: error }, 'leases were not updated')
    }
  }

  /** Returns the other store nodes, in the order that the index lists them. */
  async stores(signal: AbortSignal): Promise<readonly PeerRecord[]> {
    const located = await this.#index.locate(
      { refs: [NOTHING], entries: [], failed: [], asksStores: true },
      signal,
    )
    return (located.stores ?? []).flatMap((at) => located.peers[at] ?? [])
  }

  /** Returns the records of the connected peers among `peerIds` (at most 256). */
  async recordsOf(peerIds: readonly string[], signal: AbortSignal): Promise<readonly PeerRecord[]> {
    if (peerIds.length === 0) return []
    return (
      await this.#index.locate({ refs: [], entries: [], failed: [], records: [...peerIds] }, signal)
    ).peers
  }

  /** Like `stores`, but the list may be some seconds old. */
  async recentStores(signal: AbortSignal): Promise<readonly PeerRecord[]> {
    const nowMs = this.#clock.nowMs()
    if (this.#stores === undefined || this.#stores.untilMs <= nowMs)
      this.#stores = { all: await this.stores(signal), untilMs: nowMs + STORES_MS }
    return this.#stores.all
  }

  [Symbol.dispose](): void {
    this.announcer[Symbol.dispose]()
    this.#blobLookups[Symbol.dispose]()
  }
}
