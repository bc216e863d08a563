/**
 * Certificates, by which a mesh's CA binds a key to a member and its roles.
 *
 * Nodes and users have the same kind. The holder proves possession of the key in the connection handshake, or by
 * signing its request (proof.ts).
 */
import * as z from 'zod'
import { NodeName, PeerId } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import { Extensions } from '../core/extensions.ts'
import {
  verifySignedObject,
  decodeUnverifiedObject,
  signObject,
  type SignedObjectFormat,
} from '../core/signed-object.ts'
import { ROLES, Role } from './roles.ts'

export const TAGS_MAX = 16
/** A label that an operator assigns to a member, such as `release` or `arm-lab`. */
export const Tag = z
  .string()
  .regex(/^[a-z0-9][a-z0-9_.-]{0,31}$/, 'a tag has 1-32 of a-z 0-9 _ . -')

/** Unix milliseconds, up to the largest time that a Date can represent. */
export const WallMs = z.int().min(0).max(8.64e15)

export const Certificate = z.object({
  v: z.literal(1),
  /** The mesh id, which is the id of its first CA key. */
  mesh: PeerId,
  /** The signing CA key: the first one or a successor. */
  issuer: PeerId,
  holder: PeerId,
  /** The member's name, unique in the mesh. */
  name: NodeName,
  /** The member's roles, in the order of ROLES. */
  roles: z.array(Role).min(1).max(ROLES.length),
  /** The member's tags, sorted. */
  tags: z.array(Tag).max(TAGS_MAX),
  notBeforeWallMs: WallMs,
  notAfterWallMs: WallMs,
  extensions: Extensions.optional(),
})
export type Certificate = z.infer<typeof Certificate>

export const CERTIFICATE_BYTES_MAX = 2048
export const CertificateBytes = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= CERTIFICATE_BYTES_MAX)

const KIND: SignedObjectFormat<Certificate> = {
  what: 'the certificate',
  context: 'mesh certificate v1',
  schema: Certificate,
  signerOf: ({ issuer }) => issuer,
  bytesMax: CERTIFICATE_BYTES_MAX,
}

/** Signs a certificate. `authority` must be the issuer that the certificate names. */
export const signCertificate = (
  certificate: Certificate,
  authority: Signer,
): Uint8Array<ArrayBuffer> => signObject(KIND, certificate, authority)

/** Decodes an already verified certificate without checking its signature. Throws MESH0210. */
export const readCertificate = (bytes: Uint8Array): Certificate =>
  decodeUnverifiedObject(KIND, bytes)

/** Decodes a certificate and verifies its signature. The caller checks issuer and validity period. Throws MESH0210. */
export const verifyCertificateSignature = (bytes: Uint8Array): Certificate =>
  verifySignedObject(KIND, bytes)

/**
 * Whether to renew: after a third of the validity period, after a CA key change, if the certificate expires within
 * `neededMs`, or if it is not valid yet because the root's clock was ahead.
 */
export function isRenewalDue(
  { notBeforeWallMs, notAfterWallMs, issuer }: Certificate,
  now: {
    readonly authority: string | undefined
    readonly wallMs: number
    readonly neededMs: number
  },
): boolean {
  const ageMs = now.wallMs - notBeforeWallMs
  const isYoung = ageMs >= 0 && ageMs < (notAfterWallMs - notBeforeWallMs) / 3
  return !isYoung || issuer !== now.authority || now.wallMs + now.neededMs > notAfterWallMs
}
