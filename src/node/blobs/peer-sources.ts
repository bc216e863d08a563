/** Blob sources for other nodes: HTTP endpoints and bidirectional CAS links. Each is opened lazily and reused. */
import type { Logger } from 'pino'
import { MeshError, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { SourceError, type BlobSource } from '../../store/blob-source.ts'
import type { CasLink } from '../../store/cas-link.ts'
import { lazySource } from '../../store/cas/lazy-source.ts'
import type { HttpSource } from '../../store/http-source.ts'
import type { SwarmPeer } from '../../store/swarm/swarm-peer.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { DataPlane } from './data-plane.ts'
import { noRouteError, PeerRoutes, type ChannelKind, type PeerRoutesDeps } from './peer-routes.ts'

/** Maximum number of open HTTP sources, and of open CAS links; the oldest is closed. */
const SOURCES_MAX = 256

export interface PeerSourcesDeps extends PeerRoutesDeps {
  readonly log: Logger
  readonly peers: Pick<DataPlane, 'find' | 'openHttp'>
  readonly wrap: (channel: FrameChannel) => CasLink
}

interface Peer extends SwarmPeer {
  /** The record as the peer signed it. */
  readonly signed: PeerRecord
  readonly http: readonly BlobSource[]
  readonly linked: BlobSource
}

export async function firstReachableSource(
  sources: readonly BlobSource[],
): Promise<BlobSource | undefined> {
  for (const source of sources) if ((await source.isBlocked?.()) !== true) return source
  return undefined
}

export class PeerSources implements AsyncDisposable {
  readonly #deps: PeerSourcesDeps
  readonly #selfId: string
  readonly #http = new Map<string, HttpSource>()
  readonly #links = new Map<string, CasLink>()
  readonly #opening = new Map<string, Promise<CasLink>>()
  readonly #accepted = new Set<CasLink>()
  readonly #swarmPeers = new WeakMap<BlobSource, Peer>()
  readonly #routes: PeerRoutes
  readonly #closing = new AbortController()

  constructor(deps: PeerSourcesDeps, selfId: string) {
    this.#deps = deps
    this.#selfId = selfId
    this.#routes = new PeerRoutes(deps, this.#closing.signal)
  }

  /** Returns the peers' sources. HTTP costs a third as much as libp2p, so it comes first unless its port is blocked. */
  of(peers: readonly PeerRecord[]): BlobSource[] {
    const others = this.#others(peers)
    const all = [
      ...others.flatMap(({ sources }) => sources.slice(0, -1)),
      ...others.map(({ linked }) => linked),
      ...others.flatMap(({ http }) => http),
    ]
    return [...new Set(all)]
  }

  /** Returns the peers as swarm members. `hasAll` means that they have the whole blob. */
  swarmPeers(peers: readonly PeerRecord[], hasAll: boolean): SwarmPeer[] {
    return this.#others(peers, hasAll)
  }

  ownerOf(source: BlobSource): SwarmPeer | undefined {
    return this.#swarmPeers.get(source)
  }

  /** Associates a source that was created elsewhere with the peer `to`. */
  attribute(source: BlobSource, to: PeerRecord): void {
    for (const peer of this.#others([to])) this.#swarmPeers.set(source, peer)
  }

  /** Returns the signed records of the peers behind the sources, without duplicates. */
  recordsOf(sources: readonly BlobSource[]): PeerRecord[] {
    const owners = sources.flatMap((source) => this.#swarmPeers.get(source) ?? [])
    return [...new Map(owners.map(({ peerId, signed }) => [peerId, signed])).values()]
  }

  /** Throws MESH0210 for a peer that did not sign its record, MESH0120 without a route, SourceError for a failed dial. */
  async linkTo(to: PeerRecord, signal: AbortSignal): Promise<CasLink> {
    const peer = this.#verified(to)
    const link = this.#link(peer, signal)
    if ((await Promise.race([link, this.#routes.isLinkBlocked(peer)])) === true)
      throw noRouteError(peer.name)
    return link
  }

  /** Opens a channel for another protocol. Throws MESH0210, or MESH0120 as soon as the route seems blocked. */
  async openChannel(to: PeerRecord, kind: ChannelKind): Promise<FrameChannel> {
    const peer = this.#verified(to)
    const opening = this.#routes.open(peer, kind)
    if ((await Promise.race([opening, this.#routes.isLinkBlocked(peer)])) !== true) return opening
    // If the dial succeeds after all, its connection serves the next channel.
    opening.then(
      (channel) => channel.close(),
      () => undefined,
    )
    throw noRouteError(peer.name)
  }

  /** Dials a peer that cannot dial this node. Throws MESH0210 and MESH0120. */
  callBack(to: PeerRecord): Promise<void> {
    return this.#routes.answer(this.#verified(to))
  }

  #verified(record: PeerRecord): PeerRecord {
    const peer = this.#usable(record)
    if (peer !== undefined) return peer
    throw new MeshError('MESH0210', `${record.name} did not sign its record: nothing is sent there`)
  }

  /** Returns the verified record, or undefined if it is this node's own or is not signed by its peer. */
  #usable(record: PeerRecord): PeerRecord | undefined {
    return record.peerId === this.#selfId ? undefined : this.#deps.peers.find(record)
  }

  #others(records: readonly PeerRecord[], hasAll = true): Peer[] {
    const routes = this.#routes
    return records.flatMap((signed) => {
      const record = this.#usable(signed)
      if (record === undefined) return []
      const isBlocked = (): Promise<boolean> => routes.isHttpBlocked(record)
      const http =
        record.http === null
          ? []
          : [Object.assign(this.#httpSource(record, record.http), { isBlocked })]
      const isListening = (): boolean => routes.isHttpListening(record)
      const linked = {
        ...this.#peerSource(record),
        isBlocked: () => routes.isLinkBlocked(record),
        direct:
          http[0] === undefined || routes.wasHttpBlocked(record)
            ? undefined
            : { source: http[0], isListening },
      }
      const peer: Peer = {
        peerId: record.peerId,
        signed,
        hasAll,
        http,
        linked,
        link: (signal) => this.#link(record, signal),
        get sources() {
          return routes.wasHttpBlocked(record) ? [linked] : [...http, linked]
        },
      }
      for (const source of [...http, linked]) this.#swarmPeers.set(source, peer)
      return [peer]
    })
  }

  #httpSource(peer: PeerRecord, url: string): HttpSource {
    // A different certificate means a different peer, even at the same URL.
    const key = `${url} ${peer.tls ?? ''}`
    let source = this.#http.get(key)
    if (source === undefined) {
      source = this.#deps.peers.openHttp(peer, url)
      if (this.#http.size >= SOURCES_MAX) this.#dropOldest()
    } else {
      this.#http.delete(key)
    }
    this.#http.set(key, source)
    return source
  }

  #dropOldest(): void {
    for (const [url, source] of this.#http) {
      this.#http.delete(url)
      const closing = source[Symbol.asyncDispose]()
      closing.then(undefined, (error: unknown) =>
        this.#deps.log.debug({ err: error }, 'source was not closed'),
      )
      return
    }
  }

  /** Returns a source that opens its link on first use. */
  #peerSource(peer: PeerRecord): BlobSource {
    return lazySource(
      `${peer.name} (libp2p)`,
      async (signal) => (await this.#link(peer, signal)).source,
    )
  }

  async #link(peer: PeerRecord, signal: AbortSignal): Promise<CasLink> {
    const existing = this.#links.get(peer.peerId)
    if (existing !== undefined) return existing
    let opening = this.#opening.get(peer.peerId)
    if (opening === undefined) {
      // The dial is shared by all callers, so it must not use the first caller's abort signal.
      opening = this.#openLink(peer).finally(() => this.#opening.delete(peer.peerId))
      this.#opening.set(peer.peerId, opening)
    }
    return raceWithAbort(opening, signal)
  }

  async #openLink(peer: PeerRecord): Promise<CasLink> {
    let channel: FrameChannel
    try {
      channel = await this.#routes.open(peer)
    } catch (error) {
      throw new SourceError('failed', `cannot reach ${peer.name}: ${messageOf(error)}`, {
        cause: error,
      })
    }
    const link = this.#deps.wrap(channel)
    this.#links.set(peer.peerId, link)
    void link.closed.then(() => {
      if (this.#links.get(peer.peerId) === link) this.#links.delete(peer.peerId)
    })
    if (this.#links.size > SOURCES_MAX) {
      const [oldest] = this.#links.values()
      oldest?.close()
    }
    return link
  }

  accept(channel: FrameChannel): void {
    const link = this.#deps.wrap(channel)
    this.#accepted.add(link)
    void link.closed.then(() => this.#accepted.delete(link))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new Error('the node is stopping'))
    for (const link of [...this.#links.values(), ...this.#accepted]) link.close()
    await Promise.all([...this.#http.values()].map((source) => source[Symbol.asyncDispose]()))
  }
}
