/** Validates a user's submission and turns it into the request that is sent to the coordinator. */
import { checkGraph } from '../../scheduler/state/check-request.ts'
import { Submission } from '../../wire/api/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import { RequestId } from '../../wire/core/names.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { withExtensionFeatures } from '../trust/extension-features.ts'

/** Builds the request. Throws MESH0202-0211 for an invalid submission. */
export function requestFromSubmission(
  id: string,
  body: unknown,
  by: { readonly entry: PeerRecord; readonly user: string; readonly wallMs: number },
): RequestWire {
  const { replacesCached, ...submission } = parseWith(Submission, body, 'submission')
  // Only the coordinator can check a piece, since it refers to earlier ones.
  if (submission.piece === undefined) checkGraph(submission.graph)
  return withExtensionFeatures({
    id: parseWith(RequestId, id, 'request id'),
    user: by.user,
    entry: { peerId: by.entry.peerId, name: by.entry.name },
    ...submission,
    ...(replacesCached === true && { replacesCached }),
    submittedAtWall: by.wallMs,
  })
}
