/**
 * A member's signed request to replace its expired certificate. The root may be several nodes away from the connection
 * that authenticated the member, so this is how it knows that the holder of the key is asking.
 */
import * as z from 'zod'
import { PeerId } from '../core/names.ts'
import type { Signer } from '../core/signature.ts'
import { signObject, verifySignedObject, type SignedObjectFormat } from '../core/signed-object.ts'
import { WallMs } from './certificate.ts'

const PROOF_BYTES_MAX = 512

const RenewalProof = z.object({ v: z.literal(1), mesh: PeerId, holder: PeerId, atWallMs: WallMs })
type RenewalProof = z.infer<typeof RenewalProof>

export const RenewalProofBytes = z
  .instanceof(Uint8Array)
  .refine((bytes) => bytes.byteLength <= PROOF_BYTES_MAX)

const FORMAT: SignedObjectFormat<RenewalProof> = {
  what: 'the request for a renewal',
  context: 'mesh renewal v1',
  schema: RenewalProof,
  signerOf: ({ holder }) => holder,
  bytesMax: PROOF_BYTES_MAX,
}

export const signRenewalProof = (
  signer: Signer,
  mesh: string,
  atWallMs: number,
): Uint8Array<ArrayBuffer> =>
  signObject<RenewalProof>(FORMAT, { v: 1, mesh, holder: signer.peerId, atWallMs }, signer)

/** Decodes a proof and verifies its signature. The caller checks its fields. Throws MESH0210. */
export const verifyRenewalProof = (bytes: Uint8Array): RenewalProof =>
  verifySignedObject(FORMAT, bytes)
