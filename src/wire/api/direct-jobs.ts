/** A direct job between a client and its node: `POST /api/direct-jobs` and the routes below it. */
import * as z from 'zod'
import { JobResult } from './api.ts'
import { DerivationJson } from '../jobs/derivation.ts'
import { DigestHex } from '../core/digest.ts'
import { SlotPool, SessionId } from '../jobs/direct.ts'

/** Blobs embedded in the request or response, to save round trips. */
const InlineBlobs = z.array(z.tuple([DigestHex, z.base64()])).max(1_000)

export const DirectJob = z.object({
  session: SessionId,
  worker: SlotPool.shape.record,
  derivation: DerivationJson,
})
export type DirectJob = z.infer<typeof DirectJob>

export const DirectJobOutcome = z.discriminatedUnion('kind', [
  /** The authenticated worker built this job. The node has the outputs or knows where they are. */
  z.object({
    kind: z.literal('built'),
    result: JobResult.omit({ job: true }),
    blobs: InlineBlobs.optional(),
  }),
  /** The job did not start, because the worker has no slot for it. */
  z.object({ kind: z.literal('bounced') }),
  /** The job ran and gave no result. The root decides whether it has failed or runs again. */
  z.object({ kind: z.literal('reported') }),
  /** The worker was not reached, or the connection broke. */
  z.object({ kind: z.literal('lost'), mayHaveStarted: z.boolean() }),
])
export type DirectJobOutcome = z.infer<typeof DirectJobOutcome>

/** An outcome without the blobs that the HTTP API adds. */
export type WorkerOutcome =
  | Exclude<DirectJobOutcome, { kind: 'built' }>
  | Omit<Extract<DirectJobOutcome, { kind: 'built' }>, 'blobs'>

/** A line of `POST /api/direct-jobs/stream`: the pieces of the job's early output, if any, and then the outcome. */
export const DirectJobEvent = z.discriminatedUnion('kind', [
  z.object({ kind: z.literal('early'), bytes: z.base64(), isLast: z.boolean() }),
  ...DirectJobOutcome.options,
])
export type DirectJobEvent = z.infer<typeof DirectJobEvent>

/** Releases the session's slots. The response waits briefly for the workers to report their jobs to the root. */
export const ReleaseSlotsRequest = z.object({ session: SessionId })
