/** The response to a submission: which node coordinates the request from now on, and the request's API view. */
import type { RequestView } from '../../../wire/api/api.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { REQUEST_VIEW_CHARS_MAX, type SubmitResponse } from '../../../wire/work/work-messages.ts'

/** Builds the response. Omits an oversized view, as a resubmitted request may have; the caller then queries it. */
export function submitResponseOf(
  { name, peerId }: Pick<PeerRecord, 'name' | 'peerId'>,
  view: RequestView,
): SubmitResponse {
  const request = JSON.stringify(view)
  return request.length > REQUEST_VIEW_CHARS_MAX ? { name, peerId } : { name, peerId, request }
}
