/**
 * Which nodes keep the records of a digest: the index. It is the parent.
 *
 * The announcer (announcer.ts) and the lookups (blob-lookups.ts) also work with several index nodes, which
 * test/sim/routing.test.ts simulates.
 */
import type { Digest } from '../wire/core/digest.ts'

export interface BlobDirectory {
  readonly indexNodes: readonly string[]
  /** Those that keep its records, in the order in which they are to be asked; empty when no node does. */
  indexNodesOf(digest: Digest): readonly string[]
}

export function singleIndex(peerId: string): BlobDirectory {
  const only = [peerId]
  return { indexNodes: only, indexNodesOf: () => only }
}
