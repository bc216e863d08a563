/**
 * Maps a digest to its index nodes, which record who has the blob. In production the only index node is the parent.
 *
 * announcer.ts and blob-lookups.ts also support several, which test/sim/routing.test.ts simulates.
 */
import type { Digest } from '../wire/core/digest.ts'

export interface IndexNodeResolver {
  readonly indexNodes: readonly string[]
  /** Returns the digest's index nodes in query order; may be empty. */
  indexNodesOf(digest: Digest): readonly string[]
}

export function singleIndexResolver(peerId: string): IndexNodeResolver {
  const only = [peerId]
  return { indexNodes: only, indexNodesOf: () => only }
}
