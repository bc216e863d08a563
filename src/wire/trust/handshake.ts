/**
 * The handshake that opens a connection between nodes, after Noise has authenticated both keys. The dialer identifies
 * itself; the listener does the same or refuses.
 *
 * These schemas are the same in all protocol versions, since they negotiate the version.
 */
import * as z from 'zod'
import { isErrorCode, MeshError } from '../../base/errors.ts'
import { NodeName, text } from '../core/names.ts'
import { RootList, StandbyRootCredentials } from './roots.ts'
import { CertificateBytes, WallMs } from './certificate.ts'
import { CaStatementBytes } from './trust-fact.ts'
import { RenewalProofBytes } from './renewal-proof.ts'

export const HANDSHAKE_BYTES_MAX = 16 * 1024
/** Maximum size of a response, which may include a long history of CA key rotations. */
export const HANDSHAKE_RESPONSE_BYTES_MAX = 1024 * 1024
export const HANDSHAKE_CA_ROTATIONS_MAX = 16
export const NODE_LOCATION_CHARS_MAX = 512
/** Maximum allowed clock skew between nodes. */
export const CLOCK_SKEW_MS_MAX = 5 * 60_000

const who = {
  /** Range of supported protocol versions. */
  versions: z.object({ min: z.int().min(0), max: z.int().min(0) }),
  /** The version of the program, such as `0.8.0`. */
  program: text(64),
  wallMs: WallMs,
  /** Identifies the process run, to detect two machines that share a key. `place` is HOST:DIRECTORY, for display. */
  start: z.object({ id: text(64), place: text(NODE_LOCATION_CHARS_MAX) }).optional(),
  /** The sender's membership certificate; absent if it belongs to no mesh. */
  certificate: CertificateBytes.optional(),
  /** The latest CA key rotations, for peers that were offline during one. */
  successions: z.array(CaStatementBytes).max(HANDSHAKE_CA_ROTATIONS_MAX).default([]),
}
const HandshakeIdentity = z.object(who)
export type HandshakeIdentity = z.infer<typeof HandshakeIdentity>

/** A joining node's request for a certificate. */
export const JoinRequest = z.object({
  secret: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= 64),
  /** The requested member name. */
  name: NodeName,
})
export type JoinRequest = z.infer<typeof JoinRequest>

export const JoinResponse = z.object({
  certificate: CertificateBytes,
  /** The chain of CA key rotations from the mesh's first key to the certificate's issuer. */
  successions: z.array(CaStatementBytes).max(64),
  /** The root's name, for display. */
  root: NodeName,
  /** Set if the token adds a standby root, in which case the certificate is unused. */
  standby: StandbyRootCredentials.optional(),
})
export type JoinResponse = z.infer<typeof JoinResponse>

const IssuedCertificate = JoinResponse.pick({ certificate: true, successions: true })
export type IssuedCertificate = z.infer<typeof IssuedCertificate>

export const Handshake = z.object({
  v: z.literal(1),
  ...who,
  join: JoinRequest.optional(),
  /** Set if the certificate has expired. The response is then `renewed` or `refused`. */
  renewal: RenewalProofBytes.optional(),
})
export type Handshake = z.infer<typeof Handshake>

/** A handshake refusal. Non-members get only the code. */
const Refused = z.object({
  type: z.literal('refused'),
  code: text(16),
  message: text(2048),
  hints: z.array(text(512)).max(4),
})
export const HandshakeResponse = z.discriminatedUnion('type', [
  z.object({ type: z.literal('welcome'), ...who, roots: RootList.optional() }),
  z.object({ type: z.literal('joined'), joined: JoinResponse }),
  z.object({ type: z.literal('renewed'), renewed: IssuedCertificate }),
  Refused,
])
export type HandshakeResponse = z.infer<typeof HandshakeResponse>

/** Converts a refusal to an error, using `otherwise` if it has no message or hints. */
export function refusalError(
  { code, message, hints }: z.infer<typeof Refused>,
  where: string,
  otherwise: { readonly message: string; readonly hints?: readonly string[] },
): MeshError {
  return new MeshError(
    isErrorCode(code) ? code : 'MESH0123',
    `${where}: ${message || otherwise.message}`,
    {
      where,
      hints: hints.length === 0 ? (otherwise.hints ?? []) : hints,
    },
  )
}
