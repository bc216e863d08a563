/** Opens and accepts the streams that carry direct jobs or moved compiles: dialed by either node, or tunneled through a store node. */
import type { Logger } from 'pino'
import { setPeerTimeout, type Clock } from '../../base/clock.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import {
  JOB_FORWARD_PROTOCOL,
  JOB_FRAME_BYTES_MAX,
  JOB_PROTOCOL,
  JOB_TUNNEL_PROTOCOL,
} from '../../wire/work/job-messages.ts'
import { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import { noRouteError } from '../blobs/peer-routes.ts'
import type { Host } from '../links/libp2p-host.ts'
import { acceptTunnel, openTunnel } from './tunnel.ts'
import type { DataPlane } from '../blobs/data-plane.ts'

const HANDSHAKE_MS_MAX = 5_000
const STORES_TRIED_MAX = 4
const TUNNELS_MAX = 64
const FRAMES = { frameBytesMax: JOB_FRAME_BYTES_MAX }

/** The protocols of a kind of stream, and the maximum number of direct ones per peer. */
export interface StreamKind {
  readonly direct: string
  readonly forward: string
  readonly tunnel: string
  readonly streamsMax: number
}

const JOB_STREAMS: StreamKind = {
  direct: JOB_PROTOCOL,
  forward: JOB_FORWARD_PROTOCOL,
  tunnel: JOB_TUNNEL_PROTOCOL,
  // A peer needs only one, but its broken streams may linger.
  streamsMax: 4,
}

export interface DirectJobTransportDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly host: Host
  readonly plane: Pick<DataPlane, 'tls'>
  readonly self: () => PeerRecord
  readonly blobs: Pick<BlobTransfers, 'openChannel' | 'index'>
  readonly signal: AbortSignal
}

export class DirectJobTransport {
  readonly #deps: DirectJobTransportDeps
  readonly #kind: StreamKind

  constructor(deps: DirectJobTransportDeps, kind = JOB_STREAMS) {
    this.#kind = kind
    this.#deps = deps
  }

  /** Opens a channel to the worker, directly or through a store node. Throws if there is no route. */
  async open(worker: PeerRecord): Promise<FrameChannel> {
    const { blobs, plane, self, signal, log } = this.#deps
    const note = (err: unknown): void =>
      log.debug({ err, peer: worker.name }, 'route of a job stream failed')
    try {
      return await blobs.openChannel(worker, { protocol: this.#kind.direct, ...FRAMES })
    } catch (error) {
      note(error)
    }
    const stores = (await blobs.index.recentStores(signal)).filter(
      ({ peerId }) => peerId !== worker.peerId,
    )
    for (const store of stores.slice(0, STORES_TRIED_MAX))
      try {
        const channel = await blobs.openChannel(store, {
          protocol: this.#kind.forward,
          ...FRAMES,
        })
        return await this.#handshake(channel, async () => {
          await channel.send(encodeObject(PeerRecord, worker))
          return await openTunnel(channel, { tls: plane.tls, record: self() }, worker)
        })
      } catch (error) {
        note(error)
      }
    throw noRouteError(worker.name)
  }

  /** Accepts job streams on a worker. `neighbour` is the connected peer: the client's node, or a store node. */
  async accept(serve: (channel: FrameChannel, neighbour: string) => Promise<void>): Promise<void> {
    await this.#handle(this.#kind.direct, this.#kind.streamsMax, (channel) =>
      serve(channel, channel.remotePeer),
    )
    await this.#handle(this.#kind.tunnel, TUNNELS_MAX, async (channel) =>
      serve(
        await this.#handshake(channel, () => acceptTunnel(channel, this.#deps.plane.tls)),
        channel.remotePeer,
      ),
    )
  }

  /** Forwards tunneled job streams on a store node. */
  forward(): Promise<void> {
    return this.#handle(this.#kind.forward, TUNNELS_MAX, async (holder) => {
      const worker = await this.#handshake(holder, async () => {
        const record = decodeObject(
          PeerRecord,
          (await holder.receive()) ?? new Uint8Array(),
          'record of a worker',
        )
        return await this.#deps.blobs.openChannel(record, {
          protocol: this.#kind.tunnel,
          ...FRAMES,
        })
      })
      await Promise.race([pipe(holder, worker), pipe(worker, holder)]).finally(() => worker.close())
    })
  }

  #handle(
    protocol: string,
    streamsMax: number,
    serve: (channel: FrameChannel) => Promise<void>,
  ): Promise<void> {
    const { host, log } = this.#deps
    return host.handle(protocol, { ...FRAMES, streamsMax }, (channel) => {
      void serve(channel)
        .catch((error: unknown) => log.debug({ err: error, protocol }, 'job stream ended'))
        .finally(() => channel.close())
    })
  }

  /** Closes the channel if `exchange` fails or takes too long. */
  async #handshake(
    channel: FrameChannel,
    exchange: () => Promise<FrameChannel>,
  ): Promise<FrameChannel> {
    const timer = setPeerTimeout(this.#deps.clock, HANDSHAKE_MS_MAX, () => channel.close())
    try {
      return await exchange()
    } catch (error) {
      channel.close()
      throw error
    } finally {
      timer.cancel()
    }
  }
}

async function pipe(from: FrameChannel, to: FrameChannel): Promise<void> {
  for (let frame = await from.receive(); frame; frame = await from.receive()) await to.send(frame)
}
