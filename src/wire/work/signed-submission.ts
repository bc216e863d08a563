/**
 * A request as its user signs it (ADR 71). It is encoded once, and nodes forward those bytes and parse a copy. So a
 * field survives a relay that does not know it.
 */
import * as z from 'zod'
import { decodeNotingLoss, encodeObject } from '../codec/cbor.ts'
import { RequestWire } from './journal-records.ts'

/** The fields that are not signed, because they do not change what is built. Any other field is signed. */
const UNSIGNED = {
  user: true,
  holder: true,
  entry: true,
  traceparent: true,
  sessionJobs: true,
  submittedAtWall: true,
  proof: true,
} as const

const Submitted = RequestWire.omit({ ...UNSIGNED, submitted: true, audits: true })
export type Submitted = z.infer<typeof Submitted>

export const SignedSubmission = RequestWire.pick(UNSIGNED).extend({
  bytes: z.instanceof(Uint8Array),
  /** The part starts an open request of its own, because a relay coordinates the one that it names. */
  standsAlone: z.boolean().optional(),
})
export type SignedSubmission = z.infer<typeof SignedSubmission>

/** Returns the bytes that the request's user signs, or has signed. */
export function submittedBytes(
  request: Submitted & Pick<RequestWire, 'submitted'>,
): Uint8Array<ArrayBuffer> {
  if (request.submitted !== undefined) return request.submitted.bytes
  // A client may write out the default, which its node leaves out.
  return encodeObject(Submitted, {
    ...request,
    replacesCached: request.replacesCached || undefined,
  })
}

/** Returns the request with its bytes, so that they are encoded only once. */
export const withSubmittedBytes = (request: RequestWire): RequestWire => ({
  ...request,
  submitted: request.submitted ?? { bytes: submittedBytes(request), hasUnknownFields: false },
})

export function toSignedSubmission(request: RequestWire): SignedSubmission {
  const { user, holder, entry, traceparent, sessionJobs, submittedAtWall, proof } = request
  return {
    user,
    holder,
    entry,
    traceparent,
    sessionJobs,
    submittedAtWall,
    proof,
    bytes: submittedBytes(request),
    ...(request.partOf === request.id && { standsAlone: true }),
  }
}

/** Parses a copy of the bytes, and keeps them. Verifies no signature. Throws MESH0210. */
export function parseSignedSubmission({
  bytes,
  standsAlone,
  ...unsigned
}: SignedSubmission): RequestWire {
  const { value, isWhole } = decodeNotingLoss(Submitted, bytes, 'submission')
  return {
    ...unsigned,
    ...value,
    ...(standsAlone === true && value.partOf !== undefined && { partOf: value.id }),
    submitted: { bytes, hasUnknownFields: !isWhole },
  }
}
