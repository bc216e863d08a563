/**
 * A member's signature under what it asks of the mesh. It travels with the question to whoever answers it, so
 * that no node on the way can ask for somebody else, or for something else.
 *
 * One that names no subject is good for whatever its holder may do, until it ends: what scripts and browsers
 * show instead of a key of their own.
 */
import * as z from 'zod'
import { DigestBytes, sha256, type Digest } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import { openObject, signObject, type StatementKind } from '../core/signed-object.ts'
import { CERTIFICATE_BYTES_MAX, CertificateBytes, WallMs } from './certificate.ts'
import { ROLES, Role } from './roles.ts'

export const USER_CHARS_MAX = 256

const Proof = z.object({
  v: z.literal(1),
  holder: PeerId,
  /** Null for a node that was admitted without one. */
  certificate: CertificateBytes.nullable(),
  /** Who asks: the member, or a user of that node. */
  user: text(USER_CHARS_MAX),
  /** What is asked, as `subjectOfCall` or `subjectOfRequest` (facts.ts) tell it, or ANY_QUESTION; null: anything. */
  subject: DigestBytes.nullable(),
  /** Of the holder's roles only these count; absent: all. */
  roles: z.array(Role).max(ROLES.length).optional(),
  /** Random: the same order, given twice, is two. */
  nonce: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= 16),
  notAfterWallMs: WallMs,
})
export type Proof = z.infer<typeof Proof>

/** How long a signed question is good for. */
export const CALL_MS = 5 * 60_000
export const PROOF_BYTES_MAX = CERTIFICATE_BYTES_MAX + 1024
/** A proof as it travels. */
export const ProofBytes = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= PROOF_BYTES_MAX)

const KIND: StatementKind<Proof> = {
  what: 'the proof of who asks',
  context: 'mesh proof v1',
  schema: Proof,
  signerOf: ({ holder }) => holder,
  bytesMax: PROOF_BYTES_MAX,
}

export const signProof = (proof: Proof, holder: Signer): Uint8Array<ArrayBuffer> =>
  signObject(KIND, proof, holder)

/** What it says, if its holder signed it. Throws MESH0210. */
export const openProof = (bytes: Uint8Array): Proof => openObject(KIND, bytes)

/** Of one that is good for whatever only reads. */
export const ANY_QUESTION = sha256('GET')

/** In the header `authorization`: `Mesh` and a proof of one question or order. */
export const PROOF_SCHEME = 'Mesh'
/** Beside it, with an order: a proof for questions about what came of that. */
export const QUESTION_HEADER = 'mesh-question'
/** What a proof that names no subject looks like as text: a bearer token. For those who look for secrets. */
export const PASS_PREFIX = 'meshpass1_'

/** A call of the API. */
export function subjectOfCall(call: {
  readonly verb: string
  /** With its query. */
  readonly path: string
  readonly body: string
}): Digest {
  return sha256(`${call.verb} ${call.path}\n${call.body}`)
}

export const subjectOfEvents = (request: string): Digest =>
  subjectOfCall({ verb: 'GET', path: `/api/requests/${request}/events`, body: '' })
