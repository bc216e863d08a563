/** The interface through which swarms discover and reach peers. */
import type { BlobRef } from '../../wire/core/digest.ts'
import type { BlobSource } from '../blob-source.ts'
import type { CasLink } from '../cas-link.ts'

export interface SwarmPeer {
  readonly peerId: string
  /** False if the peer is still downloading the blob. */
  readonly hasAll: boolean
  /** Routes to the peer, cheapest first. */
  readonly sources: readonly BlobSource[]
  /** Opens a blob protocol connection to the peer. Throws SourceError. */
  link(signal: AbortSignal): Promise<CasLink>
}

export interface SwarmPeers {
  readonly peerOf: (source: BlobSource) => SwarmPeer | undefined
  readonly findPeers: (
    ref: BlobRef,
    options: { readonly signal: AbortSignal },
  ) => Promise<readonly SwarmPeer[]>
}
