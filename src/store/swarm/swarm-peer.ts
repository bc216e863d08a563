/** Somebody with whom a blob may be exchanged, as whoever knows the nodes tells it. */
import type { BlobRef } from '../../wire/core/digest.ts'
import type { BlobSource } from '../blob-source.ts'
import type { CasLink } from '../cas-link.ts'

export interface SwarmPeer {
  readonly peerId: string
  /** False for one that is fetching the blob itself. */
  readonly hasAll: boolean
  /** Ways to get from it what it has, the cheapest first. */
  readonly sources: readonly BlobSource[]
  /** Throws SourceError. */
  link(signal: AbortSignal): Promise<CasLink>
}

export interface SwarmPeers {
  /** The peer behind a source. */
  readonly peerOf: (source: BlobSource) => SwarmPeer | undefined
  /** Whoever has the blob or is fetching it. */
  readonly findPeers: (
    ref: BlobRef,
    options: { readonly signal: AbortSignal },
  ) => Promise<readonly SwarmPeer[]>
}
