/** `/mesh/job/1`: the stream on which a node sends direct jobs to a worker, and its route through a store node. */
import * as z from 'zod'
import { DerivationWire } from '../jobs/derivation.ts'
import { BlobRefWire } from '../core/digest.ts'
import { SessionId } from '../jobs/direct.ts'
import { PhaseDurations } from './journal-records.ts'
import { text } from '../core/names.ts'
import { PeerRecord } from '../trust/peer-record.ts'
import { SignedResult } from '../jobs/result.ts'

export const JOB_PROTOCOL = '/mesh/job/1'
/** The path on a worker's HTTP port at which a client with a delegation opens the same stream. */
export const JOB_STREAM_PATH = '/job-stream'
/** Protocol from a slot's holder to a forwarding store node. The first frame is the worker's `PeerRecord`. */
export const JOB_FORWARD_PROTOCOL = '/mesh/job-forward/1'
/** Protocol from a forwarding store node to the worker: the bytes of a TLS connection from the holder. */
export const JOB_TUNNEL_PROTOCOL = '/mesh/job-tunnel/1'

export const JOB_FRAME_BYTES_MAX = 64 * 1024
export const JOB_MESSAGE_BYTES_MAX = 4 * 1024 * 1024
export const INLINE_JOB_BLOBS_MAX = 1_024
/** Maximum total size of the blobs that one `want` names. */
export const WANTED_BYTES_MAX = 2 * 1024 * 1024
/** Maximum number of pending calls per stream. */
export const JOB_CALLS_MAX = 1_024

const id = z.int().min(0)
const Carried = z.array(z.instanceof(Uint8Array)).max(INLINE_JOB_BLOBS_MAX)
const caller = { id, session: SessionId, user: text(256) }

export const SlotHolderMessage = z.discriminatedUnion('type', [
  z.object({
    type: z.literal('job'),
    ...caller,
    derivation: DerivationWire,
    blobs: Carried,
    /** The sender's peer record; sent with the first job and after a change. */
    record: PeerRecord.optional(),
    wantsEarly: z.literal(true).optional(),
    /** The sender answers a `want` for this job. */
    suppliesInputs: z.literal(true).optional(),
    /** The job may stay in the worker's queue for long, since the sender withdraws it when another worker is idle. */
    staysQueued: z.literal(true).optional(),
  }),
  /** Answers the oldest open `want` of the stream, with those of its blobs that the sender has. */
  z.object({ type: z.literal('inputs'), blobs: Carried }),
  /** Has a job bounced unless it has started. Only for a worker that has said `allowsWithdrawal`. */
  z.object({ type: z.literal('withdraw'), id }),
  z.object({ type: z.literal('cancel'), id }),
  z.object({ type: z.literal('release'), ...caller }),
])
export type SlotHolderMessage = z.infer<typeof SlotHolderMessage>

export const WorkerResponse = z.discriminatedUnion('type', [
  z.object({
    type: z.literal('built'),
    id,
    result: SignedResult,
    startedAtWall: z.int().min(0),
    phases: PhaseDurations,
    blobs: Carried,
    /** Blobs of the outputs that stay on the worker. */
    omitted: z.array(BlobRefWire).max(INLINE_JOB_BLOBS_MAX),
    allowsWithdrawal: z.literal(true).optional(),
    /** Equal for the processes that share the worker's CPUs. */
    machine: z.string().max(64).optional(),
  }),
  z.object({ type: z.literal('bounced'), id, hasKeptBlobs: z.literal(true).optional() }),
  /** Response to a release of slots, or to a job that produced no result. */
  z.object({ type: z.literal('reported'), id }),
])
export type WorkerResponse = z.infer<typeof WorkerResponse>

/** A response, or before it a request for inputs, or a piece of the early output of a job with `wantsEarly`. */
export const WorkerMessage = z.discriminatedUnion('type', [
  ...WorkerResponse.options,
  z.object({ type: z.literal('want'), id, refs: z.array(BlobRefWire).max(INLINE_JOB_BLOBS_MAX) }),
  z.object({ type: z.literal('early'), id, bytes: z.instanceof(Uint8Array), isLast: z.boolean() }),
])
