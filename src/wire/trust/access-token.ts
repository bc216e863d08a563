/**
 * Tokens for the data plane: an owner's word that a node belongs to its mesh, good for some minutes.
 *
 * A token names the certificate of its holder, who shows that one in the TLS handshake (RFC 8705): whoever
 * else gets hold of a token cannot use it.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { DigestBytes } from '../core/digest.ts'
import { PeerId } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import { openObject, signObject, type StatementKind } from '../core/signed-object.ts'
import { ROLES, Role } from './roles.ts'

export const TOKEN_MS = 15 * 60_000
export const TOKEN_TEXT_MAX = 1024
/** The last moment that a Date can show. */
const WALL_MS_MAX = 8.64e15

const AccessToken = z.object({
  v: z.literal(2),
  holder: PeerId,
  /** sha256 of the DER of the holder's certificate. */
  certificate: DigestBytes,
  issuer: PeerId,
  /** What the holder may do. */
  roles: z.array(Role).max(ROLES.length),
  /** The child of the issuer that asked for it: when that one is cut off, so is who came by way of it. */
  via: PeerId.optional(),
  /** Milliseconds since the epoch, by the issuer's clock. */
  notAfterWallMs: z.int().min(0).max(WALL_MS_MAX),
})
export type AccessToken = z.infer<typeof AccessToken>

/** Who a token is for. */
export type TokenHolder = Pick<AccessToken, 'holder' | 'certificate'>

const KIND: StatementKind<AccessToken> = {
  what: 'the token',
  context: 'mesh access token v2',
  schema: AccessToken,
  signerOf: ({ issuer }) => issuer,
  bytesMax: TOKEN_TEXT_MAX,
}

/** As base64url. */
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

/**
 * What a token says, if its issuer signed it. Whether that issuer counts, and until when, is the caller's.
 * Throws MESH0210.
 */
export function openToken(token: string): AccessToken {
  if (token.length > TOKEN_TEXT_MAX || !/^[\w-]+$/.test(token))
    throw new MeshError('MESH0210', 'the token is malformed')
  return openObject(KIND, Buffer.from(token, 'base64url'))
}
