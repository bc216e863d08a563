/**
 * Ways to read from other nodes: their HTTP sides, and links on which both sides ask and answer. Each is opened when it is
 * first used, and kept for the next blob.
 */
import type { Logger } from 'pino'
import { MeshError, messageOf } from '../../base/errors.ts'
import { orAborted } from '../../base/or-aborted.ts'
import { SourceError, type BlobSource } from '../../store/blob-source.ts'
import type { CasLink } from '../../store/cas-link.ts'
import { lazySource } from '../../store/cas/lazy-source.ts'
import type { HttpSource } from '../../store/http-source.ts'
import type { SwarmPeer } from '../../store/swarm/swarm-peer.ts'
import { CAS_FRAME_BYTES_MAX, type FrameChannel } from '../../wire/codec/frame-channel.ts'
import type { PeerRecord } from '../../wire/peer-record.ts'
import { CAS_PROTOCOL } from '../../wire/work-messages.ts'
import type { Host } from '../links/libp2p-host.ts'
import type { DataPlane } from './data-plane.ts'

/** HTTP sources and CAS links kept open; beyond it the one that was used longest ago is closed. */
const SOURCES_MAX = 256

export interface PeerSourcesDeps {
  readonly log: Logger
  readonly host: Host
  /** The records of others as they may be used, and how their HTTP side is spoken to. */
  readonly peers: Pick<DataPlane, 'find' | 'openHttp'>
  /** Answers what the peer asks on the channel, and asks it. */
  readonly wrap: (channel: FrameChannel) => CasLink
}

export class PeerSources implements AsyncDisposable {
  readonly #deps: PeerSourcesDeps
  readonly #selfId: string
  readonly #http = new Map<string, HttpSource>()
  readonly #links = new Map<string, CasLink>()
  readonly #opening = new Map<string, Promise<CasLink>>()
  readonly #accepted = new Set<CasLink>()
  readonly #swarmPeers = new WeakMap<BlobSource, SwarmPeer>()
  readonly #closing = new AbortController()

  constructor(deps: PeerSourcesDeps, selfId: string) {
    this.#deps = deps
    this.#selfId = selfId
  }

  /** HTTP first where a peer has it: a third of the cost. */
  of(peers: readonly PeerRecord[]): BlobSource[] {
    const others = this.#others(peers).map((peer) => this.#swarmPeer(peer))
    return [...others.flatMap(({ http }) => http), ...others.flatMap(({ linked }) => linked)]
  }

  /** The same peers for an exchange of parts. `hasAll`: they have the whole blob. */
  swarmPeers(peers: readonly PeerRecord[], hasAll: boolean): SwarmPeer[] {
    return this.#others(peers).map((peer) => this.#swarmPeer(peer, hasAll))
  }

  /** Whose source it is. */
  ownerOf(source: BlobSource): SwarmPeer | undefined {
    return this.#swarmPeers.get(source)
  }

  /** Throws MESH0210 for a peer that did not sign its record, and SourceError for one that is not reached. */
  async linkTo(to: PeerRecord, signal: AbortSignal): Promise<CasLink> {
    const [peer] = this.#others([to])
    if (peer === undefined)
      throw new MeshError('MESH0210', `${to.name} did not sign its record: nothing is sent there`)
    return this.#link(peer, signal)
  }

  #swarmPeer(
    peer: PeerRecord,
    hasAll = true,
  ): SwarmPeer & {
    readonly http: readonly BlobSource[]
    readonly linked: readonly BlobSource[]
  } {
    const { peerId, addresses } = peer
    const http = peer.http === null ? [] : [this.#httpSource(peer, peer.http)]
    const isInReach = addresses.length > 0 || this.#deps.host.isConnected(peerId)
    const linked = isInReach ? [this.#peerSource(peer)] : []
    const sources = [...http, ...linked]
    const link = (signal: AbortSignal): Promise<CasLink> => this.#link(peer, signal)
    const swarmPeer = { peerId, hasAll, sources, link, http, linked }
    for (const source of sources) this.#swarmPeers.set(source, swarmPeer)
    return swarmPeer
  }

  /** Without this node, and without those whose records they did not sign. */
  #others(peers: readonly PeerRecord[]): PeerRecord[] {
    return peers.flatMap((peer) =>
      peer.peerId === this.#selfId ? [] : (this.#deps.peers.find(peer) ?? []),
    )
  }

  #httpSource(peer: PeerRecord, url: string): HttpSource {
    // A peer that has another certificate is another place, whatever its address.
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

  /** A source that opens its link when it is first asked. */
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
      // For all who want it: the first of them may leave before it is open.
      opening = this.#openLink(peer).finally(() => this.#opening.delete(peer.peerId))
      this.#opening.set(peer.peerId, opening)
    }
    return orAborted(opening, signal)
  }

  async #openLink(peer: PeerRecord): Promise<CasLink> {
    const { host } = this.#deps
    const { signal } = this.#closing
    let channel: FrameChannel
    try {
      channel = await host.open({ peerId: peer.peerId, addresses: peer.addresses }, CAS_PROTOCOL, {
        frameBytesMax: CAS_FRAME_BYTES_MAX,
        signal,
      })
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

  /** Answers a peer that opened a channel. */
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
