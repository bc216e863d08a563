/** The addresses and credentials that a node gives its client for connecting to another node. */
import * as z from 'zod'
import { DigestHex } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'
import { SlotPool } from '../jobs/direct.ts'

export const NodeAccess = z.object({
  peerId: PeerId,
  /** The sequence number of the node's record, which changes when the node restarts or moves. */
  seq: z.int().min(0),
  /** The node's HTTP port. The client speaks TLS there, even if the URL is a plain one on loopback. */
  url: text(256),
  certificate: DigestHex,
  isStore: z.boolean(),
  token: text(4_096),
  delegation: text(4_096),
})
export type NodeAccess = z.infer<typeof NodeAccess>

export const WorkerAccessRequest = z.object({ worker: SlotPool.shape.record })

export const WorkerAccess = z.object({
  /** Null if the worker has no HTTP port that the client could reach. */
  access: NodeAccess.nullable(),
  user: text(256),
  /** The encoded record of the client's node, from which the worker fetches what it lacks. */
  entry: SlotPool.shape.record,
})
export type WorkerAccess = z.infer<typeof WorkerAccess>

export const LOCATED_BLOBS_MAX = 256
export const BlobAccessRequest = z.array(DigestHex).max(LOCATED_BLOBS_MAX)
/** A holder of each blob; null if the client should read the blob from its own node. */
export const BlobAccess = z.array(NodeAccess.nullable()).max(LOCATED_BLOBS_MAX)
export type BlobAccess = z.infer<typeof BlobAccess>
