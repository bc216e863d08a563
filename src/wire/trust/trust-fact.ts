/**
 * Statements signed by a mesh's CA key: key rotations, revocations and policies. Any node may forward them, and they
 * are few enough for every node to hold all.
 */
import * as z from 'zod'
import { NodeName, PeerId, text } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import {
  isSigned,
  verifySignedObject,
  decodeUnverifiedObject,
  signObject,
  type SignedObjectFormat,
} from '../core/signed-object.ts'
import { Tag, TAGS_MAX, WallMs } from './certificate.ts'
import { VERIFICATION_BUILDS_MAX } from '../jobs/derivation.ts'

/** Maximum number of revoked members; further revocations are refused. */
export const REVOCATIONS_MAX = 10_000
/** Maximum number of statements: revocations, plus policies and key rotations. */
export const CA_STATEMENTS_MAX = REVOCATIONS_MAX + 100
/** Maximum number of statements per message; verifying them takes about 0.1 s. */
export const CA_STATEMENT_BATCH_MAX = 256
export const CA_STATEMENT_BYTES_MAX = 4096
/** How long the certificates of a possibly stolen CA key stay valid after its replacement. */
export const REPLACED_OVERLAP_MS = 3600_000

const head = {
  v: z.literal(1),
  mesh: PeerId,
  /** The signing CA key. */
  issuer: PeerId,
  atWallMs: WallMs,
}

const Succession = z.object({
  ...head,
  type: z.literal('succession'),
  /** The new CA key. */
  next: PeerId,
  /** Time until which the old key's certificates stay valid. */
  untilWallMs: WallMs,
})

const Revocation = z.object({
  ...head,
  type: z.literal('revocation'),
  holder: PeerId,
  name: NodeName,
  by: text(256),
  reason: text(512),
  /** Results built from this time on, by the coordinator's clock, are invalid; 0 means all. */
  sinceWallMs: WallMs,
})
export type Revocation = z.infer<typeof Revocation>

/** Policy on trusted builders and on visibility between members. The newest applies. */
const Policy = z.object({
  ...head,
  type: z.literal('policy'),
  /** Tags of which a builder needs at least one; empty trusts all workers. */
  builders: z.array(Tag).max(TAGS_MAX),
  /** Number of distinct builders that must agree on a result before it is used. */
  agree: z.int().min(1).max(VERIFICATION_BUILDS_MAX),
  /** Whether clients may read each other's logs and outputs. */
  openLogs: z.boolean(),
})
export type Policy = z.infer<typeof Policy>

export const VM_POLICY_MEMBERS_MAX = 32
export const MemberPattern = z
  .string()
  .regex(/^[A-Za-z0-9_.*?-]{1,63}$/, 'expected the name of a member, with * for any text')

/**
 * Members whose jobs must run in VMs; the newest applies. It is separate from `Policy`, since a node drops a
 * statement with an unknown field.
 */
const VmPolicy = z.object({
  ...head,
  type: z.literal('vm-policy'),
  members: z.array(MemberPattern).max(VM_POLICY_MEMBERS_MAX),
  tags: z.array(Tag).max(TAGS_MAX),
})
export type VmPolicy = z.infer<typeof VmPolicy>

export const NO_SUPPLY_MEMBERS_MAX = 50

/** Members who may not supply store paths of Nix and Guix; the newest applies. */
const SupplyPolicy = z.object({
  ...head,
  type: z.literal('supply-policy'),
  noSupply: z.array(MemberPattern).max(NO_SUPPLY_MEMBERS_MAX),
})
export type SupplyPolicy = z.infer<typeof SupplyPolicy>

/** As many peer ids as fit into a statement. */
export const SUPPLY_GRANTS_MAX = 60

/**
 * Members to whom an operator has given the right to supply, or from whom one has taken it, whatever their certificates
 * say; the newest applies.
 */
const SupplyGrants = z.object({
  ...head,
  type: z.literal('supply-grants'),
  allowed: z.array(PeerId).max(SUPPLY_GRANTS_MAX),
  denied: z.array(PeerId).max(SUPPLY_GRANTS_MAX),
})
export type SupplyGrants = z.infer<typeof SupplyGrants>

export const CaStatement = z.discriminatedUnion('type', [
  Succession,
  Revocation,
  Policy,
  VmPolicy,
  SupplyPolicy,
  SupplyGrants,
])
export type CaStatement = z.infer<typeof CaStatement>
export type PolicyStatement = Policy | VmPolicy | SupplyPolicy | SupplyGrants

export const isPolicy = (fact: CaStatement): fact is PolicyStatement =>
  fact.type !== 'succession' && fact.type !== 'revocation'

/** An encoded statement signed by the CA: a key rotation, a revocation or a policy. */
export const CaStatementBytes = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= CA_STATEMENT_BYTES_MAX)

const KIND: SignedObjectFormat<CaStatement> = {
  what: 'the word of the authority',
  context: 'mesh trust fact v1',
  schema: CaStatement,
  signerOf: ({ issuer }) => issuer,
  bytesMax: CA_STATEMENT_BYTES_MAX,
}

export const signCaStatement = (fact: CaStatement, authority: Signer): Uint8Array<ArrayBuffer> =>
  signObject(KIND, fact, authority)

/** Decodes a CA statement and verifies its signature. The caller checks the issuer. Throws MESH0210. */
export const verifyCaStatement = (bytes: Uint8Array): CaStatement => verifySignedObject(KIND, bytes)

/** Decodes a CA statement without checking its signature. Throws MESH0210. */
export const decodeUnverifiedCaStatement = (bytes: Uint8Array): CaStatement =>
  decodeUnverifiedObject(KIND, bytes)

export const isCaStatementSigned = (fact: CaStatement, bytes: Uint8Array): boolean =>
  isSigned(KIND, fact, bytes)
