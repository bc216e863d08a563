/**
 * Short-lived data plane tokens, by which a coordinator attests that a node belongs to its mesh.
 *
 * A token is bound to its holder's TLS certificate (RFC 8705), so a stolen token is useless.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { DigestBytes } from '../core/digest.ts'
import { PeerId } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import { verifySignedObject, signObject, type SignedObjectFormat } from '../core/signed-object.ts'
import { ROLES, Role } from './roles.ts'

export const ACCESS_TOKEN_TTL_MS = 15 * 60_000
export const TOKEN_TEXT_MAX = 1024
/** The largest time that a Date can represent. */
const WALL_MS_MAX = 8.64e15

const AccessToken = z.object({
  v: z.literal(2),
  holder: PeerId,
  /** sha256 of the DER of the holder's certificate. */
  certificate: DigestBytes,
  issuer: PeerId,
  roles: z.array(Role).max(ROLES.length),
  /** The issuer's child that requested the token. Cutting off that child also invalidates the token. */
  via: PeerId.optional(),
  /** Expiry time in Unix milliseconds, by the issuer's clock. */
  notAfterWallMs: z.int().min(0).max(WALL_MS_MAX),
})
export type AccessToken = z.infer<typeof AccessToken>

export type TokenHolder = Pick<AccessToken, 'holder' | 'certificate'>

const KIND: SignedObjectFormat<AccessToken> = {
  what: 'the token',
  context: 'mesh access token v2',
  schema: AccessToken,
  signerOf: ({ issuer }) => issuer,
  bytesMax: TOKEN_TEXT_MAX,
}

/** Signs a token and encodes it as base64url. */
export function mintToken(
  { holder, certificate, roles, via }: TokenHolder & Pick<AccessToken, 'roles' | 'via'>,
  notAfterWallMs: number,
  issuer: Signer,
): string {
  const token: AccessToken = {
    v: 2,
    holder,
    certificate,
    issuer: issuer.peerId,
    roles,
    ...(via === undefined ? {} : { via }),
    notAfterWallMs,
  }
  return Buffer.from(signObject(KIND, token, issuer)).toString('base64url')
}

/** Decodes a token and verifies its signature. The caller checks issuer and expiry. Throws MESH0210. */
export function verifyAccessToken(token: string): AccessToken {
  if (token.length > TOKEN_TEXT_MAX || !/^[\w-]+$/.test(token))
    throw new MeshError('MESH0210', 'the token is malformed')
  return verifySignedObject(KIND, Buffer.from(token, 'base64url'))
}
