/**
 * Finds out how this node and a peer can connect, and has a peer behind NAT dial this node.
 *
 * A firewall drops packets silently. So a TCP handshake races an echo that travels to the peer through the coordinator: the
 * direct path is the shorter one, and a port that is still silent when the echo returns counts as blocked. That can be
 * wrong, as after a lost packet, so a blocked route is still dialled.
 */
import { deadline, sleep, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { awaitWithTimeout } from '../../store/stall-limit.ts'
import { CAS_FRAME_BYTES_MAX, type FrameChannel } from '../../wire/codec/frame-channel.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { CAS_PROTOCOL } from '../../wire/work/work-messages.ts'
import { isLoopback } from '../config/config-values.ts'
import type { Host } from '../links/libp2p-host.ts'
import { isListening } from '../links/probe.ts'
import type { HolderIndex } from './blob-index-client.ts'
import { listensOnNetwork } from '../../wire/trust/peer-addresses.ts'

const ROUTES_MAX = 4_096
/** How long the probe result of a blocked route is cached. `OPEN_MS` applies to other routes. */
const BLOCKED_MS = 30_000
const OPEN_MS = 600_000
const CONTACT_MS = 5_000
/** Time to wait for a peer to dial back. */
const CALL_BACK_MS = 1_000

export interface PeerRoutesDeps {
  readonly clock: Clock
  readonly host: Host
  readonly index: Pick<HolderIndex, 'locate'>
  /** Called when a peer is online, but neither node can dial the other, and again when they have connected. */
  readonly onRoute?: (peerId: string, isBlocked: boolean) => void
}

export interface ChannelKind {
  readonly protocol: string
  readonly frameBytesMax: number
}
const CAS: ChannelKind = { protocol: CAS_PROTOCOL, frameBytesMax: CAS_FRAME_BYTES_MAX }

interface Probe {
  readonly decided: Promise<void>
  isBlocked: boolean
  /** The address that answered first. */
  address?: string
}

interface Route {
  readonly seq: number | undefined
  readonly atMs: number
  http?: Probe
  libp2p?: Probe
  /** The pending or failed request for the peer to dial this node. */
  callBack?: { readonly ended: Promise<unknown>; readonly decided: Promise<unknown> } | undefined
}

export class PeerRoutes {
  readonly #deps: PeerRoutesDeps
  readonly #signal: AbortSignal
  readonly #routes = new BoundedMap<string, Route>(ROUTES_MAX)
  readonly #reportedBlocked = new BoundedMap<string, true>(ROUTES_MAX)

  constructor(deps: PeerRoutesDeps, signal: AbortSignal) {
    this.#deps = deps
    this.#signal = signal
  }

  /** Returns the result of the last HTTP probe, however old. */
  wasHttpBlocked({ peerId, proof }: PeerRecord): boolean {
    const route = this.#routes.get(peerId)
    return route?.seq === proof?.seq && route?.http?.isBlocked === true
  }

  /** Whether the HTTP port has accepted the last probe's connection. */
  isHttpListening({ peerId, proof }: PeerRecord): boolean {
    const route = this.#routes.get(peerId)
    return route?.seq === proof?.seq && route?.http?.address !== undefined
  }

  async isHttpBlocked(peer: PeerRecord): Promise<boolean> {
    if (peer.http === null) return true
    const wasBlocked = this.wasHttpBlocked(peer)
    const route = this.#routeOf(peer)
    // Keep using the previous result to order sources until the new probe finishes.
    route.http ??= Object.assign(this.#probe(peer, [addressOf(peer.http)]), {
      isBlocked: wasBlocked,
    })
    await route.http.decided
    return route.http.isBlocked
  }

  /** Whether neither node can dial the other. */
  async isLinkBlocked(peer: PeerRecord): Promise<boolean> {
    // Probe HTTP again even if only libp2p is in use, to notice a port that has been opened since.
    if (this.wasHttpBlocked(peer)) void this.isHttpBlocked(peer)
    if (!(await this.#isDialBlocked(peer))) return false
    await this.#callBack(peer).decided
    return this.#isDialBlocked(peer)
  }

  /** Opens a channel on a connection that either node dials. Throws the error of this node's dial. */
  async open(peer: PeerRecord, kind = CAS): Promise<FrameChannel> {
    const isBlocked = await this.#isDialBlocked(peer)
    const calledBack = new AbortController()
    const dial = this.#dial(peer, kind, AbortSignal.any([this.#signal, calledBack.signal]))
    const callBack = async (): Promise<void> => {
      await this.#callBack(peer).ended
      if (this.#deps.host.isConnected(peer.peerId)) calledBack.abort()
    }
    const calling = isBlocked ? callBack() : undefined
    try {
      return await dial
    } catch (error) {
      await (calling ?? callBack())
      if (!calledBack.signal.aborted) throw error
      return await this.#dial(peer, kind, this.#signal)
    }
  }

  /** Dials a peer that cannot dial this node. Throws MESH0120 as soon as the route seems blocked. */
  async answer(peer: PeerRecord): Promise<void> {
    const isBlocked = await this.#isDialBlocked(peer)
    // Close only the channel: the connection stays open, and the peer opens its own channel on it.
    const dial = this.#dial(peer, CAS, this.#signal).then((channel) => channel.close())
    dial.catch(() => this.#reportIfBlocked(peer))
    if (!isBlocked) return dial
    throw noRouteError(peer.name)
  }

  async #dial(
    { peerId, addresses }: PeerRecord,
    { protocol, frameBytesMax }: ChannelKind,
    signal: AbortSignal,
  ): Promise<FrameChannel> {
    const best = this.#routes.get(peerId)?.libp2p?.address
    const ordered = addresses.toSorted((a, b) => Number(b === best) - Number(a === best))
    const { host, onRoute } = this.#deps
    const channel = await host.open({ peerId, addresses: ordered }, protocol, {
      frameBytesMax,
      signal,
    })
    if (this.#reportedBlocked.delete(peerId)) onRoute?.(peerId, false)
    return channel
  }

  async #isDialBlocked(peer: PeerRecord): Promise<boolean> {
    if (this.#deps.host.isConnected(peer.peerId)) return false
    const route = this.#routeOf(peer)
    route.libp2p ??= this.#probe(peer, peer.addresses)
    await route.libp2p.decided
    return route.libp2p.isBlocked
  }

  #callBack(peer: PeerRecord): NonNullable<Route['callBack']> {
    const { clock, host } = this.#deps
    const route = this.#routeOf(peer)
    if (route.callBack !== undefined) return route.callBack
    const ask = async (): Promise<void> => {
      if (host.listenAddresses().length === 0) return
      if ((await this.#contact(peer, 'dial')) !== false) route.callBack = undefined
      else void this.#reportIfBlocked(peer)
    }
    const ended = ask()
    const decided = awaitWithTimeout(clock, ended, CALL_BACK_MS, () => noRouteError(peer.name))
    route.callBack = { ended, decided: decided.catch(() => undefined) }
    return route.callBack
  }

  /** Waits before it reports, since a route that seemed blocked is still being dialled. */
  async #reportIfBlocked({ peerId, addresses }: PeerRecord): Promise<void> {
    const { clock, host, onRoute } = this.#deps
    // Closed ports are no sign of a firewall, and the peer may have opened one when the report arrives.
    if (!listensOnNetwork({ addresses: [...addresses, ...host.listenAddresses()] })) return
    await sleep(clock, CONTACT_MS, this.#signal).catch(() => undefined)
    if (this.#signal.aborted || host.isConnected(peerId)) return
    this.#reportedBlocked.setNewest(peerId, true)
    onRoute?.(peerId, true)
  }

  #probe(peer: PeerRecord, addresses: readonly string[]): Probe {
    const { promise: decided, resolve } = Promise.withResolvers<void>()
    const probe: Probe = { decided, isBlocked: addresses.length === 0 }
    if (probe.isBlocked || addresses.some((address) => isLoopback(address.split('/')[2] ?? ''))) {
      resolve()
      return probe
    }
    const decide = (): void => {
      probe.isBlocked = probe.address === undefined
      resolve()
    }
    const handshakes = addresses.map(async (address) => {
      if (!(await isListening(address))) return
      probe.address ??= address
      decide()
    })
    void Promise.allSettled(handshakes).then(decide)
    void this.#contact(peer, 'echo').then((isBack) => (isBack === true ? decide() : undefined))
    return probe
  }

  /** Contacts the peer through the coordinator. Returns undefined if undelivered. */
  async #contact(peer: PeerRecord, wish: 'echo' | 'dial'): Promise<boolean | undefined> {
    const { clock, index } = this.#deps
    using limit = deadline(clock, CONTACT_MS, () => noRouteError(peer.name), this.#signal)
    const question = { refs: [], entries: [], failed: [], contact: { peerId: peer.peerId, wish } }
    try {
      return (await index.locate(question, limit.signal)).isContacted
    } catch {
      return undefined
    }
  }

  #routeOf({ peerId, proof }: PeerRecord): Route {
    const nowMs = this.#deps.clock.nowMs()
    const known = this.#routes.get(peerId)
    const isBlocked =
      known?.http?.isBlocked === true ||
      known?.libp2p?.isBlocked === true ||
      known?.callBack !== undefined
    const isFresh = known !== undefined && nowMs - known.atMs < (isBlocked ? BLOCKED_MS : OPEN_MS)
    if (isFresh && known.seq === proof?.seq) return known
    const route = { seq: proof?.seq, atMs: nowMs }
    this.#routes.setNewest(peerId, route)
    return route
  }
}

export const noRouteError = (name: string): MeshError =>
  new MeshError('MESH0120', `there is no route between this node and ${name}`, {
    hints: ['open a port on one of them, or start a node with role store that both can dial'],
  })

function addressOf(url: string): string {
  const { hostname, port } = new URL(url)
  return `/dns/${hostname.replace(/^\[|\]$/g, '')}/tcp/${port || 443}`
}
