/** What a worker keeps beside a log, so that the log can be found after the root has forgotten its job. */
import * as z from 'zod'
import { BlobRefJson } from '../core/digest.ts'
import { AttemptId, JobId, PeerId, RequestId, text } from '../core/names.ts'

/** Maximum number of requests under which the log of a shared job is found. */
export const LOG_OWNERS_MAX = 8
/** Maximum number of matches that a node or a subtree reports. */
export const KEPT_LOG_MATCHES_MAX = 64
const LOG_REFERENCE_CHARS_MAX = 256
/** The latest time that a `Date` can have. */
const WallMs = z.int().min(0).max(8.64e15)

const Submitter = z.object({ user: text(256), holder: PeerId.optional() })

/** A request's job that waited for an attempt when it was granted. Its submitter decides who may read the log. */
export const LogOwner = Submitter.extend({
  request: RequestId,
  job: JobId,
  name: text(128),
  /** The attempt's number in that job; unknown to a slot. */
  n: z.int().min(1).optional(),
})
export type LogOwner = z.infer<typeof LogOwner>
export const LogOwners = z.array(LogOwner).max(LOG_OWNERS_MAX)

export const KeptLogQuery = z.object({
  /** A name, REQUEST/NAME, the id of an attempt, or the id of a job or request or its beginning. */
  reference: text(LOG_REFERENCE_CHARS_MAX),
  /** Set for a reader who may read only their own logs, which then come first. */
  reader: Submitter.optional(),
})
export type KeptLogQuery = z.infer<typeof KeptLogQuery>

/** A log under one of its owners. If it has none, as with one that 0.7 has stored, `request` and `user` are empty. */
export const KeptLog = LogOwner.extend({
  request: RequestId.or(z.literal('')),
  job: JobId.or(z.literal('')),
  attempt: AttemptId,
  node: text(256),
  peerId: PeerId,
  host: text(256),
  /** The `kind` of the attempt's outcome. */
  end: text(32),
  /** The start of the build, to which the log's times are relative. */
  startedAtWall: WallMs.optional(),
  endedAtWall: WallMs,
  log: BlobRefJson,
})
export type KeptLog = z.infer<typeof KeptLog>

/** Maximum number of nodes that an answer names as not searched. */
export const UNSEARCHED_NODES_MAX = 10
export const UnsearchedNodes = z.array(text(256)).max(UNSEARCHED_NODES_MAX)

export const KeptLogMatches = z.object({
  logs: z.array(KeptLog).max(KEPT_LOG_MATCHES_MAX),
  /** The names of workers and relays that are offline, or did not answer. */
  unsearched: UnsearchedNodes,
})
export type KeptLogMatches = z.infer<typeof KeptLogMatches>
