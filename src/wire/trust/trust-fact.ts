/**
 * What the authority of a mesh says to all of its members: who follows it, who is revoked, and whose results
 * count. Signed, so that it may travel through anybody; rare, so that everybody may know all of it.
 */
import * as z from 'zod'
import { NodeName, PeerId, text } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import {
  isSigned,
  openObject,
  readObject,
  signObject,
  type StatementKind,
} from '../core/signed-object.ts'
import { Tag, TAGS_MAX, WallMs } from './certificate.ts'
import { VERIFY_MAX } from '../jobs/derivation.ts'

/** Members that are revoked; revoking one more is refused. */
export const REVOCATIONS_MAX = 10_000
/** Facts that a node knows: beside those a policy, and each authority that took over. */
export const TRUST_FACTS_MAX = REVOCATIONS_MAX + 100
/** Of those as many are told at once as are looked at in a tenth of a second. */
export const FACTS_TOLD_MAX = 256
export const TRUST_FACT_BYTES_MAX = 4096

const head = {
  v: z.literal(1),
  /** The id of the mesh. */
  mesh: PeerId,
  /** The authority that says it. */
  issuer: PeerId,
  atWallMs: WallMs,
}

const Succession = z.object({
  ...head,
  type: z.literal('succession'),
  /** What is signed from now on is signed by this key. */
  next: PeerId,
  /** Until then the certificates of the issuer count as well. */
  untilWallMs: WallMs,
})

const Revocation = z.object({
  ...head,
  type: z.literal('revocation'),
  holder: PeerId,
  name: NodeName,
  by: text(256),
  reason: text(512),
  /** What it built from then on, by the clock of the owner that took it, counts no more; 0: all of it. */
  sinceWallMs: WallMs,
})
export type Revocation = z.infer<typeof Revocation>

/** Whose results are taken, and what members may see of each other. The newest one holds. */
const Policy = z.object({
  ...head,
  type: z.literal('policy'),
  /** A builder needs one of these; empty: every worker counts. */
  builders: z.array(Tag).max(TAGS_MAX),
  /** So many different builders have to make the same before it is used. */
  agree: z.int().min(1).max(VERIFY_MAX),
  /** Clients may read logs and outputs of each other. */
  openLogs: z.boolean(),
})
export type Policy = z.infer<typeof Policy>

export const VM_MEMBERS_MAX = 32
export const MemberPattern = z
  .string()
  .regex(/^[A-Za-z0-9_.*?-]{1,63}$/, 'expected the name of a member, with * for any text')

/**
 * Whose jobs run only in virtual machines. The newest one holds. It is no part of `Policy`, since older members drop a
 * fact with an unknown field.
 */
const VmPolicy = z.object({
  ...head,
  type: z.literal('vm-policy'),
  members: z.array(MemberPattern).max(VM_MEMBERS_MAX),
  tags: z.array(Tag).max(TAGS_MAX),
})
export type VmPolicy = z.infer<typeof VmPolicy>

export const TrustFact = z.discriminatedUnion('type', [Succession, Revocation, Policy, VmPolicy])
export type TrustFact = z.infer<typeof TrustFact>

/** A signed fact as it travels. */
export const TrustFactBytes = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= TRUST_FACT_BYTES_MAX)

const KIND: StatementKind<TrustFact> = {
  what: 'the word of the authority',
  context: 'mesh trust fact v1',
  schema: TrustFact,
  signerOf: ({ issuer }) => issuer,
  bytesMax: TRUST_FACT_BYTES_MAX,
}

export const signTrustFact = (fact: TrustFact, authority: Signer): Uint8Array<ArrayBuffer> =>
  signObject(KIND, fact, authority)

/** What it says, if its issuer signed it. Whether the issuer counts is the caller's. Throws MESH0210. */
export const openTrustFact = (bytes: Uint8Array): TrustFact => openObject(KIND, bytes)

/** What it says, whoever signed it. Throws MESH0210. */
export const readTrustFact = (bytes: Uint8Array): TrustFact => readObject(KIND, bytes)

/** Whether its issuer signed it. */
export const isTrustFactSigned = (fact: TrustFact, bytes: Uint8Array): boolean =>
  isSigned(KIND, fact, bytes)
