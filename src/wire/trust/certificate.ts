/**
 * Certificates: the word of a mesh's authority that a key belongs to a member, and what that member may do.
 *
 * Nodes and people have the same kind. The holder proves the key itself: in the handshake of a connection, or
 * under what it asks (proof.ts).
 */
import * as z from 'zod'
import { NodeName, PeerId } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import { formatLimit, parseDuration } from '../../base/units.ts'
import { openObject, readObject, signObject, type StatementKind } from '../core/signed-object.ts'
import { ROLES, Role } from './roles.ts'

export const TAGS_MAX = 16
/** A property that its operator gives a member, such as `release` or `arm-lab`. */
export const Tag = z
  .string()
  .regex(/^[a-z0-9][a-z0-9_.-]{0,31}$/, 'a tag has 1-32 of a-z 0-9 _ . -')

const EPHEMERAL = 'ephemeral-'

/**
 * The tag of members whose machines are made to be thrown away, such as `ephemeral-1h`: the mesh forgets them so long
 * after they were last seen. It is a tag because earlier versions refuse certificates with a field that they do not know.
 */
export const ephemeralTag = (forMs: number): string => `${EPHEMERAL}${formatLimit(forMs)}`

/** How long after it was last seen a member with these tags is forgotten; undefined for one that is not ephemeral. */
export function ephemeralMsOf(tags: readonly string[]): number | undefined {
  const tag = tags.find((each) => each.startsWith(EPHEMERAL))
  return tag === undefined ? undefined : parseDuration(tag.slice(EPHEMERAL.length))
}

/** Milliseconds since the epoch, up to the last moment that a Date can show. */
export const WallMs = z.int().min(0).max(8.64e15)

export const Certificate = z.object({
  v: z.literal(1),
  /** The id of the mesh: that of its first authority. */
  mesh: PeerId,
  /** The authority that signed it: the first one, or one that followed it. */
  issuer: PeerId,
  holder: PeerId,
  /** Unique in the mesh. */
  name: NodeName,
  /** In the order of ROLES. */
  roles: z.array(Role).min(1).max(ROLES.length),
  /** Sorted. */
  tags: z.array(Tag).max(TAGS_MAX),
  notBeforeWallMs: WallMs,
  notAfterWallMs: WallMs,
})
export type Certificate = z.infer<typeof Certificate>

export const CERTIFICATE_BYTES_MAX = 2048
/** A certificate as it travels. */
export const CertificateBytes = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= CERTIFICATE_BYTES_MAX)

const KIND: StatementKind<Certificate> = {
  what: 'the certificate',
  context: 'mesh certificate v1',
  schema: Certificate,
  signerOf: ({ issuer }) => issuer,
  bytesMax: CERTIFICATE_BYTES_MAX,
}

/** `authority` is the issuer that the certificate names. */
export const signCertificate = (
  certificate: Certificate,
  authority: Signer,
): Uint8Array<ArrayBuffer> => signObject(KIND, certificate, authority)

/** What it says, whoever signed it: for a certificate that was checked before. Throws MESH0210. */
export const readCertificate = (bytes: Uint8Array): Certificate => readObject(KIND, bytes)

/** What it says, if its issuer signed it. Whether the issuer counts, and the time, are the caller's. Throws MESH0210. */
export const openCertificate = (bytes: Uint8Array): Certificate => openObject(KIND, bytes)

/**
 * A certificate is renewed after a third of its validity, after a change of the CA key, and if it would end within
 * `neededMs`. One whose validity has not begun was signed while the root's clock was ahead.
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
