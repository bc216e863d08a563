/** Sets up `/mesh/work/1` links: builds the hello message, dials parents and accepts children. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'
import {
  CAS_FRAME_BYTES_MAX,
  LOG_FRAME_BYTES_MAX,
  WORK_FRAME_BYTES_MAX,
  type FrameChannel,
} from '../../wire/codec/frame-channel.ts'
import { JOB_PROTOCOL } from '../../wire/work/job-messages.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import {
  CACHE_PROTOCOL,
  CAS_PROTOCOL,
  LOG_PROTOCOL,
  WORK_PROTOCOL,
  type HelloMessage,
} from '../../wire/work/work-messages.ts'
import type { Host } from './libp2p-host.ts'
import { openPeerLink, type LinkHandlers, type PeerLink } from './peer-link.ts'

export const PROTOCOLS = [
  WORK_PROTOCOL,
  CAS_PROTOCOL,
  LOG_PROTOCOL,
  CACHE_PROTOCOL,
  JOB_PROTOCOL,
  // No stream: 0.8 submits a job with over 64 outputs only if all nodes list this.
  '/mesh/wide-jobs/1',
]
/** Maximum number of streams that one peer may open per protocol. */
const WORK_STREAMS_MAX = 4
const BULK_STREAMS_MAX = 64
/** Rate limit for a child's reconnects, since each one changes the mesh's node list and is logged. */
const LINKS = { perSecond: 0.5, burst: 16 }

export interface LinksDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly host: Host
  readonly linkAuthorizer: LinkAuthorizer
}

/** Authorization checks for peers and their messages. */
export interface LinkAuthorizer {
  /** Throws MESH0123 for a node that may not be the parent of this one. */
  readonly checkParent: (remote: HelloMessage) => void
  /** Throws if a child claims more than it is permitted. */
  readonly checkChild: (remote: HelloMessage) => void
  /** Wraps the handlers to reject unauthorized messages and to handle trust messages. */
  readonly guard: (handlers: LinkHandlers, link: PeerLink) => LinkHandlers
  readonly onLink: (link: PeerLink, options: { readonly isParent: boolean }) => void
}

export class Links {
  readonly #deps: LinksDeps
  readonly #begun = new TokenBuckets(LINKS)
  readonly #hello: () => HelloMessage

  constructor(
    deps: LinksDeps,
    own: {
      readonly mesh: string
      readonly boot: string
      readonly record: () => PeerRecord
      readonly epoch: () => number
    },
  ) {
    this.#deps = deps
    const startedAtMs = deps.clock.nowMs()
    this.#hello = () => ({
      type: 'hello',
      features: [],
      mesh: own.mesh,
      protocols: PROTOCOLS,
      record: own.record(),
      boot: own.boot,
      epoch: own.epoch(),
      upMs: Math.floor(deps.clock.nowMs() - startedAtMs),
    })
  }

  /**
   * Dials a parent. `address` is a multiaddr, with or without a peer id at its end; `others` are further addresses of
   * the same peer, which are tried after it.
   */
  async dial(
    address: string,
    handlers: LinkHandlers,
    signal: AbortSignal,
    others: readonly string[] = [],
  ): Promise<PeerLink> {
    const { host, clock, log, linkAuthorizer } = this.#deps
    const { peerId, transport } = splitAddress(address)
    const channel = await host.open(
      {
        ...(peerId === undefined ? {} : { peerId }),
        addresses: [transport, ...others.map((other) => splitAddress(other).transport)],
      },
      WORK_PROTOCOL,
      { frameBytesMax: WORK_FRAME_BYTES_MAX, signal },
    )
    const link = await openPeerLink(
      { channel, clock, log },
      {
        hello: this.#hello(),
        signal,
        judge: linkAuthorizer.checkParent,
        handlers: (opened) => linkAuthorizer.guard(handlers, opened),
      },
    )
    linkAuthorizer.onLink(link, { isParent: true })
    return link
  }

  /** Starts accepting children. `attach` returns the message handlers for a child's link. */
  async acceptChildren(
    attach: (link: PeerLink) => LinkHandlers,
    signal: AbortSignal,
  ): Promise<void> {
    const { host, clock, log, linkAuthorizer } = this.#deps
    await host.handle(
      WORK_PROTOCOL,
      { frameBytesMax: WORK_FRAME_BYTES_MAX, streamsMax: WORK_STREAMS_MAX, isOnlyOne: true },
      (channel) => {
        if (this.#begun.take(channel.remotePeer, clock.nowMs()) > 0) {
          channel.close()
          return
        }
        openPeerLink(
          { channel, clock, log },
          {
            hello: this.#hello(),
            signal,
            judge: linkAuthorizer.checkChild,
            handlers: (link) => linkAuthorizer.guard(attach(link), link),
          },
        )
          .then((link) => linkAuthorizer.onLink(link, { isParent: false }))
          .catch((error: unknown) =>
            log.info({ err: error, peer: channel.remotePeer }, 'peer was not taken in'),
          )
      },
    )
  }

  async acceptBulk(
    acceptCas: (channel: FrameChannel) => void,
    acceptLog: (channel: FrameChannel) => void,
  ): Promise<void> {
    const { host } = this.#deps
    await host.handle(
      CAS_PROTOCOL,
      { frameBytesMax: CAS_FRAME_BYTES_MAX, streamsMax: BULK_STREAMS_MAX },
      acceptCas,
    )
    await host.handle(
      LOG_PROTOCOL,
      { frameBytesMax: LOG_FRAME_BYTES_MAX, streamsMax: BULK_STREAMS_MAX },
      acceptLog,
    )
  }
}

export function splitAddress(address: string): {
  readonly peerId: string | undefined
  readonly transport: string
} {
  const match = /^(.*)\/p2p\/([^/]+)$/.exec(address)
  return { peerId: match?.[2], transport: match?.[1] ?? address }
}
