/**
 * A node's permission for one of its users to present the node's access token at one other node, for blobs and direct
 * jobs. The client sends it only over TLS to that node's known certificate, and no other node accepts it.
 */
import * as z from 'zod'
import { PeerId, text } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import { signObject, verifySignedObject, type SignedObjectFormat } from '../core/signed-object.ts'

export const DELEGATION_HEADER = 'mesh-delegation'
export const DELEGATION_TTL_MS = 2 * 60_000

const Delegation = z.object({
  issuer: PeerId,
  audience: PeerId,
  user: text(256),
  /** The member that the user belongs to. Its revocation ends the delegation. */
  member: PeerId,
  notAfterWallMs: z.int().min(0),
})
export type Delegation = z.infer<typeof Delegation>

const FORMAT: SignedObjectFormat<Delegation> = {
  what: 'the delegation',
  context: 'mesh delegation v1',
  schema: Delegation,
  signerOf: ({ issuer }) => issuer,
  bytesMax: 2_048,
}

export const signDelegation = (terms: Omit<Delegation, 'issuer'>, issuer: Signer): string =>
  Buffer.from(signObject(FORMAT, { ...terms, issuer: issuer.peerId }, issuer)).toString('base64url')

/** Checks only the signature. Throws MESH0210. */
export const verifyDelegation = (encoded: string): Delegation =>
  verifySignedObject(FORMAT, Buffer.from(encoded, 'base64url'))
