/** A node's self-description: its addresses and TLS certificate. Self-signed, since other nodes forward it. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { CertificateBytes } from './certificate.ts'
import { Role } from './roles.ts'
import { encodeObject } from '../codec/cbor.ts'
import { DigestBytes } from '../core/digest.ts'
import { NodeName, PeerId, text } from '../core/names.ts'
import { SIGNATURE_BYTES, signBytes, verifyBytes, type Signer } from '../core/signature.ts'

const UnsignedPeerRecord = z.object({
  peerId: PeerId,
  name: NodeName,
  roles: z.array(Role).max(8),
  /** libp2p addresses without the peer id; empty if the node cannot be dialled. */
  addresses: z.array(text(256)).max(16),
  /** Base URL of the node's HTTP server. A loopback URL is usable only by nodes with the same `loopback`. */
  http: text(256).nullable(),
  /** sha256 of the node's TLS certificate in DER, used as both server and client. */
  tls: DigestBytes.optional(),
  /** Id of the node's loopback interface; equal for nodes on one machine and in one network namespace. */
  loopback: text(64).optional(),
  /** The node's mesh membership certificate. */
  certificate: CertificateBytes.optional(),
})
export type UnsignedPeerRecord = z.infer<typeof UnsignedPeerRecord>

const Seq = z.int().min(0)

export const PeerRecord = UnsignedPeerRecord.extend({
  /** The node's signature of this record; absent in records that are only used locally. */
  proof: z
    .object({
      /** Sequence number; a node's higher-numbered record is newer. */
      seq: Seq,
      signature: z
        .instanceof(Uint8Array)
        .refine((bytes) => bytes.byteLength === SIGNATURE_BYTES, 'a signature has 64 bytes'),
    })
    .optional(),
})
export type PeerRecord = z.infer<typeof PeerRecord>

const CONTEXT = Buffer.from('mesh peer record v1\0')

export function signRecord(facts: UnsignedPeerRecord, seq: number, signer: Signer): PeerRecord {
  const { signature } = signBytes(signer, signedBytes(facts, seq))
  return { ...facts, proof: { seq, signature } }
}

export function isSelfSigned(record: PeerRecord): boolean {
  const { proof, ...facts } = record
  if (proof === undefined) return false
  const { seq, signature } = proof
  try {
    return verifyBytes({ peerId: record.peerId, signature }, signedBytes(facts, seq))
  } catch (error) {
    // A well-formed peer id may still not encode a valid key.
    if (error instanceof MeshError && error.code === 'MESH0210') return false
    throw error
  }
}

const Signed = UnsignedPeerRecord.extend({ seq: Seq })

function signedBytes(facts: UnsignedPeerRecord, seq: number): Buffer {
  return Buffer.concat([CONTEXT, encodeObject(Signed, { ...facts, seq })])
}
