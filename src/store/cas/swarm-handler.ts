/** The interfaces between a CAS link and a node's swarms (store/swarm/swarms.ts). */
import type { CasMessage } from '../../wire/blobs/cas-messages.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { BlobSource } from '../blob-source.ts'
import type { BulkConnection } from '../bulk/bulk-connection.ts'

export type SwarmMessage = Extract<CasMessage, { type: 'join' | 'bits' | 'neighbours' | 'leave' }>

/** The part of a blob protocol connection that swarms use. */
export interface SwarmPeerConnection {
  /** The authenticated peer at the other end. */
  readonly peerId: string
  readonly source: BlobSource
  /** Returns the bulk connection to the peer, opening it if needed; undefined if that is not possible. */
  bulk(): Promise<BulkConnection | undefined>
  /** Queues a message; nothing happens once the link has ended. */
  tell(message: SwarmMessage): void
}

export interface SwarmHandler {
  /** Handles a peer's message. Bad input throws only MESH0210, which ends the link. */
  receive(message: SwarmMessage, from: SwarmPeerConnection): void
  linkEnded(link: SwarmPeerConnection): void
  /** Records that the peer requested this range. */
  asked(peerId: string, digest: Digest, offset: number, length: number): void
  /** Returns false if this swarm member should get the range from another peer, or later. */
  mayGive(peerId: string, digest: Digest, offset: number, length: number): boolean
  /** Reads from the verified chunks of a blob that is still being downloaded. */
  read(digest: Digest, offset: number, length: number): Promise<Uint8Array | undefined>
  /** Records that this range was sent to the peer. */
  sent(peerId: string, digest: Digest, offset: number, length: number): void
}
