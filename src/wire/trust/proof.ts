/**
 * A proof is a member's signature on an API call. It is forwarded with the call, so intermediate nodes can neither
 * impersonate the caller nor alter the call.
 *
 * A proof without a subject is a bearer token for scripts and browsers, valid for all of its holder's rights until it
 * expires.
 */
import * as z from 'zod'
import { DigestBytes, sha256, type Digest } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import {
  decodeUnverifiedObject,
  verifySignedObject,
  signObject,
  type SignedObjectFormat,
} from '../core/signed-object.ts'
import { CERTIFICATE_BYTES_MAX, CertificateBytes, WallMs } from './certificate.ts'
import { ROLES, Role } from './roles.ts'

export const USER_CHARS_MAX = 256

const CallerProof = z.object({
  v: z.literal(1),
  holder: PeerId,
  /** The signer's certificate; null for a node that was admitted without one. */
  certificate: CertificateBytes.nullable(),
  /** The caller: the member, or a user of its node. */
  user: text(USER_CHARS_MAX),
  /** The authorized call: a digest from `signingDigestOfCall` or `signingDigestOfRequest`, `READ_ONLY_PROOF_SCOPE`, or null for any call. */
  subject: DigestBytes.nullable(),
  /** Restricts the proof to these of the holder's roles. */
  roles: z.array(Role).max(ROLES.length).optional(),
  /**
   * Random bytes that distinguish two identical commands. In a visitor's session, the id of its rule or token. For a
   * request, a digest of its bytes.
   */
  nonce: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= 16),
  notAfterWallMs: WallMs,
})
export type CallerProof = z.infer<typeof CallerProof>

/** The call that a proof is for. Without a `nonce` the signer chooses one. */
export type SignedScope = Pick<CallerProof, 'subject'> & Partial<Pick<CallerProof, 'nonce'>>

/** Validity period of a signed call. */
export const CALL_PROOF_TTL_MS = 5 * 60_000
export const PROOF_BYTES_MAX = CERTIFICATE_BYTES_MAX + 1024
export const CallerProofBytes = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= PROOF_BYTES_MAX)

const KIND: SignedObjectFormat<CallerProof> = {
  what: 'the proof of who asks',
  context: 'mesh proof v1',
  schema: CallerProof,
  signerOf: ({ holder }) => holder,
  bytesMax: PROOF_BYTES_MAX,
}

export const signCallerProof = (proof: CallerProof, holder: Signer): Uint8Array<ArrayBuffer> =>
  signObject(KIND, proof, holder)

/** Decodes a proof and verifies its signature. Throws MESH0210. */
export const verifyProofSignature = (bytes: Uint8Array): CallerProof =>
  verifySignedObject(KIND, bytes)

/** Decodes an already verified proof without checking its signature. Throws MESH0210. */
export const readProof = (bytes: Uint8Array): CallerProof => decodeUnverifiedObject(KIND, bytes)

/** Value of `subject` in a signed authorization that covers any read-only API call. */
export const READ_ONLY_PROOF_SCOPE = sha256('GET')

/** Scheme of the `authorization` header that carries a proof for one call. */
export const PROOF_AUTH_SCHEME = 'Mesh'
/** Header sent with a command, holding a second signature that authorizes follow-up read-only calls. */
export const READ_PROOF_HEADER = 'mesh-question'
/** Prefix of bearer tokens, by which secret scanners recognize them. */
export const BEARER_TOKEN_PREFIX = 'meshpass1_'

/** Returns the digest that a proof signs for an API call. */
export function signingDigestOfCall(call: {
  readonly verb: string
  /** URL path, including the query string. */
  readonly path: string
  readonly body: string
}): Digest {
  return sha256(`${call.verb} ${call.path}\n${call.body}`)
}

export const signingDigestOfEventStream = (request: string): Digest =>
  signingDigestOfCall({ verb: 'GET', path: `/api/requests/${request}/events`, body: '' })
