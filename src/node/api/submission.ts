/** Validates a user's submission and turns it into the request that is sent to the coordinator. */
import { checkGraph } from '../../scheduler/state/check-request.ts'
import { Submission } from '../../wire/api/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import { RequestId } from '../../wire/core/names.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'

/** Builds the request. Throws MESH0202-0211 for an invalid submission. */
export function requestFromSubmission(
  id: string,
  body: unknown,
  by: { readonly entry: PeerRecord; readonly user: string; readonly wallMs: number },
): RequestWire {
  const submission = parseWith(Submission, body, 'submission')
  // Only the coordinator can check a piece, since it refers to earlier ones.
  if (submission.piece === undefined) checkGraph(submission.graph)
  return {
    id: parseWith(RequestId, id, 'request id'),
    user: by.user,
    entry: { peerId: by.entry.peerId, name: by.entry.name },
    graph: submission.graph,
    priority: submission.priority,
    keepGoing: submission.keepGoing,
    noWait: submission.noWait,
    takesCopy: submission.takesCopy,
    ...(submission.waitLimitMs === undefined ? {} : { waitLimitMs: submission.waitLimitMs }),
    ...(submission.traceparent === undefined ? {} : { traceparent: submission.traceparent }),
    ...(submission.replacesCached === true ? { replacesCached: true } : {}),
    ...(submission.knownFailuresMs === undefined
      ? {}
      : { knownFailuresMs: submission.knownFailuresMs }),
    ...(submission.partOf === undefined ? {} : { partOf: submission.partOf }),
    ...(submission.piece === undefined ? {} : { piece: submission.piece }),
    ...(submission.session === undefined ? {} : { session: submission.session }),
    ...(submission.sessionJobs === undefined ? {} : { sessionJobs: submission.sessionJobs }),
    submittedAtWall: by.wallMs,
  }
}
