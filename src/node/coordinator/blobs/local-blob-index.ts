/**
 * The coordinator's index of which node has which blob, fed by announcements and results. It answers `locate`, notifies
 * nodes that wait for a blob, introduces nodes that fetch the same one, adds hints to grants, and relays blobs through a
 * store node between peers that cannot reach each other.
 */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../../base/clock.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import type { Random } from '../../../base/random.ts'
import { ProviderTable } from '../../../gossip/provider-table.ts'
import { SwarmTracker } from '../../../gossip/swarm-tracker.ts'
import { BlobSubscriptions } from '../../../gossip/blob-subscriptions.ts'
import type { Step } from '../../../scheduler/state/model.ts'
import { sourceEntriesOf } from '../../../wire/jobs/source-entries.ts'
import { inputEntriesOfAction, type Action } from '../../../wire/jobs/action.ts'
import {
  ANNOUNCEMENT_TTL_MS,
  type BlobAnnouncementAck,
  type BlobAnnouncement,
} from '../../../wire/core/announcement.ts'
import { isChunked } from '../../../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../../../wire/core/digest.ts'
import type { ActionResult } from '../../../wire/jobs/result.ts'
import { blobOf, type Entry } from '../../../wire/core/tree.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import {
  LOCATE_ITEMS_MAX,
  type BlobHolders,
  type BlobLocations,
  type LocateBlobsRequest,
} from '../../../wire/work/work-messages.ts'
import { copyToStoreNode, type SendCopyCommand, type CopyCommand } from './blob-copier.ts'
import type { Event } from '../../../wire/api/api.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import type { StoredEvents } from '../../../wire/jobs/build-details.ts'
import { relievesRoot } from '../../../wire/trust/peer-addresses.ts'
import type { MirroredInputs } from './mirrored-inputs.ts'

/** Maximum number of store nodes suggested for a blob with no known provider. */
const GUESSES_MAX = 8
/** Maximum numbers of blob locations attached to an `end` event and to a `results` event. */
const OUTPUTS_TOLD_MAX = 16
const RESULTS_TOLD_MAX = 1_024
/** Interval at which outputs are re-added to the index, so that their records do not expire. */
const OUTPUTS_MS = ANNOUNCEMENT_TTL_MS / 2
const PEERS_NAMED_MAX = 256
/** Rate limit for announced digests, about a quarter of one CPU. Further announcements wait. */
const ANNOUNCED_PER_MS = 80
/** Rate limit for one node's reports that a peer lacks a blob. Genuine reports are rare. */
const ABSENCES = { perSecond: 1, burst: 1_000 }
/** Timeout for relaying blobs through one store node, before the next is tried. */
export const RELAY_TIMEOUT_MS = 60_000

export interface LocalBlobIndexDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  /** Returns the record of a connected descendant node. */
  readonly recordOf: (peerId: string) => PeerRecord | undefined
  /** Returns a node's name, even if the node is offline. */
  readonly nameOf: (peerId: string) => string | undefined
  /** Returns the connected store nodes in this node's subtree. */
  readonly stores: () => readonly PeerRecord[]
  readonly self: () => PeerRecord
  /** Calls a connected child, or this node itself. */
  readonly callDown: SendCopyCommand
  /** Asks the connected nodes which of the blobs they have. */
  readonly search: (digests: Digest[], signal: AbortSignal) => Promise<BlobHolders>
  /** Notifies a node that the blobs have a provider. If the message is lost, the node eventually queries again. */
  readonly tell: (peerId: string, digests: Digest[]) => void
  readonly mirroredInputs?: Pick<MirroredInputs, 'has' | 'supply'>
}

export interface ProviderHints {
  readonly hints: [Digest, number[]][]
  readonly peers: PeerRecord[]
}

export class LocalBlobIndex {
  readonly #deps: LocalBlobIndexDeps
  readonly #table = new ProviderTable()
  readonly #swarms: SwarmTracker
  readonly #watches = new BlobSubscriptions()
  readonly #absences = new TokenBuckets(ABSENCES)
  /** Next time at which request outputs are re-added to the index. */
  #outputsAtMs = Number.NEGATIVE_INFINITY
  /** Earliest time at which the next announcement may be processed. */
  #announceAtMs = 0
  /** The running calls of `#relay`. */
  readonly #relays = new Set<{ readonly asker: string; readonly digests: ReadonlySet<Digest> }>()
  /** The last pending announcement of each node, used to process a node's announcements in order. */
  readonly #announcing = new Map<string, Promise<unknown>>()
  relayedBytes = 0
  /** Grows when blobs get or lose providers. */
  version = 0

  constructor(deps: LocalBlobIndexDeps) {
    this.#deps = deps
    this.#swarms = new SwarmTracker(deps)
  }

  add(entry: Entry, peerId: string): void {
    const blob = blobOf(entry)
    if (blob !== undefined) this.#addAll([blob.digest], peerId)
  }

  addResult(result: ActionResult, peerId: string): void {
    const blobs = Object.values(result.outputs).flatMap((entry) => blobOf(entry) ?? [])
    this.#addAll(
      [...blobs, result.log].map(({ digest }) => digest),
      peerId,
    )
  }

  /** Records the entry node as a provider of the sources of a request or part. */
  addSources(request: Pick<RequestWire, 'graph' | 'entry'>): void {
    const sources = requestSourcesOf(request).flatMap((entry) => blobOf(entry) ?? [])
    this.#addAll(
      sources.map(({ digest }) => digest),
      request.entry.peerId,
    )
  }

  /** Records the providers of the steps' outputs and of build events, regardless of their age. */
  addOutputs(
    steps: Iterable<Pick<Step, 'outputs' | 'builtBy' | 'stores'>>,
    events: Iterable<StoredEvents> = [],
  ): void {
    const nowMs = this.#deps.clock.nowMs()
    if (nowMs < this.#outputsAtMs) return
    this.#outputsAtMs = nowMs + OUTPUTS_MS
    for (const { digest, node } of events) if (node !== undefined) this.#addAll([digest], node)
    for (const { outputs = {}, builtBy, stores } of steps)
      for (const peerId of [...builtBy.map(({ by }) => by), ...stores.keys()])
        for (const entry of Object.values(outputs)) this.add(entry, peerId)
  }

  #addAll(digests: readonly Digest[], peerId: string): void {
    const nowMs = this.#deps.clock.nowMs()
    this.version += digests.length
    for (const digest of digests) this.#table.add(digest, peerId, nowMs)
    this.#appeared(digests, peerId)
  }

  /**
   * Records the blobs that a node announces. All nodes announce everything when a coordinator returns, so this is
   * throttled to keep leases responsive.
   */
  async announce(
    announcement: BlobAnnouncement,
    peerId: string,
    signal: AbortSignal,
  ): Promise<BlobAnnouncementAck> {
    const takeIn = (): Promise<BlobAnnouncementAck> => this.#takeIn(announcement, peerId, signal)
    const taking = (this.#announcing.get(peerId) ?? Promise.resolve()).then(takeIn, takeIn)
    this.#announcing.set(peerId, taking)
    try {
      return await taking
    } finally {
      if (this.#announcing.get(peerId) === taking) this.#announcing.delete(peerId)
    }
  }

  async #takeIn(
    announcement: BlobAnnouncement,
    peerId: string,
    signal: AbortSignal,
  ): Promise<BlobAnnouncementAck> {
    signal.throwIfAborted()
    const { clock } = this.#deps
    const { added, gone } = announcement
    const nowMs = clock.nowMs()
    const atMs = Math.max(nowMs, this.#announceAtMs)
    this.#announceAtMs = atMs + (added.length + gone.length) / ANNOUNCED_PER_MS
    if (atMs > nowMs) await sleep(clock, atMs - nowMs, signal)
    const held = this.#table.announce(peerId, announcement, this.#deps.clock.nowMs())
    this.version += added.length + gone.length
    this.#appeared(announcement.added, peerId)
    return { held }
  }

  /** Notifies the nodes that are waiting for blobs held by a reconnected node. */
  attached(peerId: string): void {
    const watched = [...this.#watches.digests()]
    this.#appeared(
      watched.filter((digest) => this.providersOf(digest).includes(peerId)),
      peerId,
    )
  }

  /** Drops a disconnected node from swarms and watches, but keeps its provider records. */
  detached(peerId: string): void {
    this.#swarms.forgetPeer(peerId)
    this.#watches.forgetPeer(peerId)
  }

  #appeared(digests: readonly Digest[], peerId: string): void {
    const nowMs = this.#deps.clock.nowMs()
    const told = new Map<string, Digest[]>()
    for (const digest of digests) {
      this.#swarms.leave(digest, peerId)
      for (const watcher of this.#watches.take(digest, nowMs))
        if (watcher !== peerId) told.set(watcher, [...(told.get(watcher) ?? []), digest])
    }
    for (const [watcher, some] of told)
      for (let at = 0; at < some.length; at += LOCATE_ITEMS_MAX)
        this.#deps.tell(watcher, some.slice(at, at + LOCATE_ITEMS_MAX))
  }

  /** Returns the peers that a worker should try first for each input of the action. */
  hintsFor(action: Action): ProviderHints {
    const named = new NamedPeers()
    const hints: [Digest, number[]][] = []
    for (const entry of inputEntriesOfAction(action)) {
      const blob = blobOf(entry)
      if (blob === undefined) continue
      const indexes = named.indexesOf(this.#sourcesOf(blob.digest))
      if (indexes.length > 0) hints.push([blob.digest, indexes])
    }
    return { hints, peers: named.peers }
  }

  /** Returns all known providers of the blob, including offline ones, newest record first. */
  providersOf(digest: Digest): string[] {
    return this.#table.of(digest, this.#deps.clock.nowMs())
  }

  #reachableOf(digest: Digest): PeerRecord[] {
    return this.#recordsOf(this.providersOf(digest))
  }

  /** Returns the providers that `asker` should read from. If they fail, `#relay` still finds the root's copy. */
  #sourcesOf(digest: Digest, asker?: string): PeerRecord[] {
    const others = this.#reachableOf(digest).filter(({ peerId }) => peerId !== asker)
    return others.some(relievesRoot) ? others.filter((node) => !isRootStore(node)) : others
  }

  /** Returns the names of the blob's offline providers. */
  #awayOf(digest: Digest): string[] {
    return this.providersOf(digest).flatMap((peerId) =>
      this.#recordOf(peerId) === undefined ? (this.#deps.nameOf(peerId) ?? []) : [],
    )
  }

  #recordsOf(peerIds: readonly string[]): PeerRecord[] {
    return peerIds.flatMap((peerId) => this.#recordOf(peerId) ?? [])
  }

  #recordOf(peerId: string): PeerRecord | undefined {
    if (peerId === this.#deps.self().peerId) return this.#deps.self()
    return this.#deps.recordOf(peerId)
  }

  #stores(except: ReadonlySet<string>): PeerRecord[] {
    return this.#deps.stores().filter(({ peerId }) => !except.has(peerId))
  }

  /** Locates blobs for the node `asker`. If it cannot reach their holders, the blobs are copied to a store node. */
  async locate(
    question: LocateBlobsRequest,
    asker: string,
    signal: AbortSignal,
  ): Promise<BlobLocations> {
    if (question.contact !== undefined) return this.#contact(question.contact, asker, signal)
    if (question.records !== undefined)
      return { peers: this.#recordsOf(question.records), providers: [] }
    const { refs, entries, asksStores = false, absent = [] } = question
    const nowMs = this.#deps.clock.nowMs()
    this.version += absent.length
    for (const [digest, peerId] of absent)
      if (this.#absences.take(asker, nowMs) === 0) this.#table.forget(peerId, digest)
    if (entries.length > 0) {
      const store = await this.#relay(question, asker, signal)
      return { peers: store === undefined ? [] : [store], providers: [] }
    }
    if (question.isSearch === true) await this.#search(refs, signal)
    const named = new NamedPeers()
    // Blobs inside a tree are not indexed, but a store node may still have them.
    const stores = refs.length === 0 ? [] : this.#stores(new Set([asker])).slice(0, GUESSES_MAX)
    const located = {
      providers: new Array<[Digest, number[]]>(),
      swarm: new Array<[Digest, number[]]>(),
      watching: new Array<Digest>(),
    }
    const away = new Array<[Digest, string[]]>()
    const watch = new Set(question.watch)
    for (const ref of refs) {
      const { digest } = ref
      const others = this.#sourcesOf(digest, asker)
      const swarm = named.indexesOf(this.#joinSwarm(ref, asker, others.length > 0))
      if (swarm.length > 0) located.swarm.push([digest, swarm])
      const awayNames = others.length === 0 ? this.#awayOf(digest) : []
      if (awayNames.length > 0) away.push([digest, awayNames])
      const providers = named.indexesOf(others.length > 0 || asksStores ? others : stores)
      if (providers.length > 0) located.providers.push([digest, providers])
      else if (watch.has(digest) && this.#watches.add(digest, asker, this.#deps.clock.nowMs()))
        located.watching.push(digest)
    }
    return {
      ...located,
      ...(asksStores ? { stores: named.indexesOf(stores) } : {}),
      ...(away.length === 0 ? {} : { away }),
      peers: named.peers,
    }
  }

  /** Also asks for blobs that have a provider, since its record may be stale. */
  async #search(refs: readonly BlobRef[], signal: AbortSignal): Promise<void> {
    const { holders } = await this.#deps.search(
      refs.map(({ digest }) => digest),
      signal,
    )
    for (const [digest, peerIds] of holders)
      for (const peerId of peerIds) this.#addAll([digest], peerId)
  }

  /**
   * Returns the providers of the event's outputs, or undefined if there are too many outputs. Omits chunked blobs,
   * which are downloaded through a swarm.
   */
  outputPlaces(event: Event, asker: string): BlobLocations | undefined {
    if (event.type !== 'end' && event.type !== 'results') return undefined
    const [wanted, countMax] =
      event.type === 'end'
        ? [Object.values(event.request.outputs), OUTPUTS_TOLD_MAX]
        : [event.results.map(({ outputs = {} }) => outputs), RESULTS_TOLD_MAX]
    const blobs = wanted
      .flatMap((outputs) => Object.values(outputs).flatMap((entry) => blobOf(entry) ?? []))
      .filter(({ size }) => !isChunked(size))
    if (blobs.length === 0 || blobs.length > countMax) return undefined
    const named = new NamedPeers()
    const providers = blobs.flatMap(({ digest }): [Digest, number[]][] => {
      const others = this.#sourcesOf(digest, asker)
      return others.length === 0 ? [] : [[digest, named.indexesOf(others)]]
    })
    return { peers: named.peers, providers }
  }

  /**
   * Adds `asker` to a chunked blob's swarm and returns the other members. A swarm only starts if some provider has the
   * whole blob, but may outlive that provider.
   */
  #joinSwarm({ digest, size }: BlobRef, asker: string, hasProvider: boolean): PeerRecord[] {
    const nowMs = this.#deps.clock.nowMs()
    if (!isChunked(size) || (!hasProvider && !this.#swarms.isOn(digest, nowMs))) return []
    this.#swarms.join(digest, asker, nowMs)
    return this.#recordsOf(this.#swarms.others(digest, asker, nowMs))
  }

  /** Asks a peer to answer a ping (sent as an empty pull) or to dial back (an empty push). */
  async #contact(
    { peerId, wish }: NonNullable<LocateBlobsRequest['contact']>,
    asker: string,
    signal: AbortSignal,
  ): Promise<BlobLocations> {
    const to = this.#recordOf(asker)
    if (to === undefined || this.#recordOf(peerId) === undefined)
      return { peers: [], providers: [] }
    const call: CopyCommand =
      wish === 'echo'
        ? { method: 'pull', entries: [], from: [] }
        : { method: 'push', entries: [], to }
    const { ok } = await this.#deps.callDown(peerId, call, signal)
    return { peers: [], providers: [], isContacted: ok }
  }

  /** Copies the entries to a store node that the caller can use, or to a node with a mirror. Returns that node, if any. */
  async #relay(
    { entries, failed }: LocateBlobsRequest,
    asker: string,
    signal: AbortSignal,
  ): Promise<PeerRecord | undefined> {
    const digests = new Set(entries.flatMap((entry) => blobOf(entry)?.digest ?? []))
    const providers = new Map<string, PeerRecord>()
    for (const digest of digests)
      for (const record of this.#reachableOf(digest))
        if (record.peerId !== asker) providers.set(record.peerId, record)
    const relay = { asker, digests }
    this.#relays.add(relay)
    try {
      const { mirroredInputs } = this.#deps
      const except = (peerId: string): boolean => this.#waitsForRelay(peerId, digests)
      for (const entry of entries) {
        if (mirroredInputs?.has(entry) !== true) continue
        const supplier = await mirroredInputs.supply(entry, { except, failed, signal })
        if (supplier === undefined) break
        // A worker whose batch fails asks for each of its inputs alone.
        return supplier
      }
      for (const store of this.#stores(new Set([asker, ...failed]))) {
        if (this.#waitsForRelay(store.peerId, digests)) continue
        const bytes = await this.#carry(entries, [...providers.values()], store, signal)
        if (bytes === undefined) continue
        this.relayedBytes += bytes
        return store
      }
      return undefined
    } finally {
      this.#relays.delete(relay)
    }
  }

  /** A pull at such a node would wait for that node's own download, which may in turn wait for a pull at the asker. */
  #waitsForRelay(peerId: string, wanted: ReadonlySet<Digest>): boolean {
    return this.#relays
      .values()
      .some(({ asker, digests }) => asker === peerId && !digests.isDisjointFrom(wanted))
  }

  /** Copies files and trees to the store node. Returns the bytes transferred, or undefined on failure. */
  async #carry(
    entries: readonly Entry[],
    providers: readonly PeerRecord[],
    store: PeerRecord,
    signal: AbortSignal,
  ): Promise<number | undefined> {
    const { log, callDown } = this.#deps
    const { bytes, problems } = await copyToStoreNode(
      callDown,
      { entries, providers, store },
      signal,
    )
    if (bytes !== undefined) for (const entry of entries) this.add(entry, store.peerId)
    else log.debug({ store: store.name, problems }, 'carrying was not possible')
    return bytes
  }
}

const isRootStore = ({ roles }: PeerRecord): boolean =>
  roles.includes('root') && roles.includes('store')

/** A message's deduplicated list of peers, which its other fields refer to by index. */
class NamedPeers {
  readonly peers: PeerRecord[] = []
  readonly #indexes = new Map<string, number>()

  /** Adds the peers and returns their indexes, skipping peers beyond the limit. */
  indexesOf(peers: readonly PeerRecord[]): number[] {
    const indexes: number[] = []
    for (const peer of peers) {
      const known = this.#indexes.get(peer.peerId)
      if (known === undefined && this.peers.length >= PEERS_NAMED_MAX) continue
      const index = known ?? this.peers.push(peer) - 1
      this.#indexes.set(peer.peerId, index)
      indexes.push(index)
    }
    return indexes
  }
}

/** Returns the distinct source entries of the graph, which at first only the submitter has. */
export function requestSourcesOf({ graph }: Pick<RequestWire, 'graph'>): Entry[] {
  const sources = new Map<Digest, Entry>()
  for (const derivation of graph.derivations)
    for (const entry of sourceEntriesOf(derivation)) sources.set(entry.digest, entry)
  return [...sources.values()]
}
