/** Peer signatures. A peer id encodes an Ed25519 public key, so the id is enough to verify a signature. */
import { createPrivateKey, createPublicKey, sign, verify, type KeyObject } from 'node:crypto'
import { base58btc } from 'multiformats/bases/base58'
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { PeerId } from './names.ts'

export const SIGNATURE_BYTES = 64

export const Signature = z.object({
  peerId: PeerId,
  signature: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === SIGNATURE_BYTES),
})
export type Signature = z.infer<typeof Signature>

export interface Signer {
  readonly peerId: string
  readonly privateKey: KeyObject
}

/** Length of an Ed25519 private key seed. */
export const SEED_BYTES = 32
/** DER head of an Ed25519 PKCS #8 private key (RFC 8410); the seed follows. */
const PKCS8_HEAD = Buffer.from('302e020100300506032b657004220420', 'hex')

/** Derives a signer from a seed of SEED_BYTES; libp2p derives the same peer id. */
export function signerOfSeed(seed: Uint8Array): Signer {
  const privateKey = createPrivateKey({
    key: Buffer.concat([PKCS8_HEAD, seed]),
    format: 'der',
    type: 'pkcs8',
  })
  const spki = createPublicKey(privateKey).export({ format: 'der', type: 'spki' })
  return { peerId: peerIdOf(spki.subarray(-PUBLIC_KEY_BYTES)), privateKey }
}

export function signBytes(signer: Signer, bytes: Uint8Array): Signature {
  return { peerId: signer.peerId, signature: new Uint8Array(sign(null, bytes, signer.privateKey)) }
}

/** Like `signBytes`, on a thread of Node's pool. */
export function signBytesAsync(
  { peerId, privateKey }: Signer,
  bytes: Uint8Array,
): Promise<Signature> {
  return new Promise((resolve, reject) =>
    sign(null, bytes, privateKey, (error, signature) =>
      error === null ? resolve({ peerId, signature: new Uint8Array(signature) }) : reject(error),
    ),
  )
}

export function verifyBytes(signature: Signature, bytes: Uint8Array): boolean {
  return verify(null, bytes, publicKeyOf(signature.peerId), signature.signature)
}

/** DER head of an Ed25519 SubjectPublicKeyInfo (RFC 8410); 32 key bytes follow. */
const SPKI_HEAD = Buffer.from('302a300506032b6570032100', 'hex')
/** An Ed25519 peer id is an identity multihash of a protobuf: 0x00 0x24 0x08 0x01 0x12 0x20, then the key (libp2p specs, peer-ids). */
const PEER_ID_HEAD = Buffer.from('002408011220', 'hex')

/** Size of the public key cache. Parsing a key costs as much as a signature. */
const KEYS_MAX = 4_096
const keys = new BoundedMap<string, KeyObject>(KEYS_MAX)

export function publicKeyOf(peerId: string): KeyObject {
  const known = keys.get(peerId)
  if (known !== undefined) return known
  const key = readPublicKey(peerId)
  keys.set(peerId, key)
  return key
}

function readPublicKey(peerId: string): KeyObject {
  return createPublicKey({
    key: Buffer.concat([SPKI_HEAD, publicKeyBytes(peerId)]),
    format: 'der',
    type: 'spki',
  })
}

export const PUBLIC_KEY_BYTES = 32

/** Extracts the Ed25519 public key from a peer id. Throws MESH0210 if the id has none. */
export function publicKeyBytes(peerId: string): Uint8Array {
  const bytes = Buffer.from(base58btc.decode(`z${peerId}`))
  const head = bytes.subarray(0, PEER_ID_HEAD.byteLength)
  const key = bytes.subarray(PEER_ID_HEAD.byteLength)
  if (key.byteLength !== PUBLIC_KEY_BYTES || !head.equals(PEER_ID_HEAD))
    throw new MeshError('MESH0210', `${peerId} is not the id of an Ed25519 key`)
  return key
}

export function peerIdOf(publicKey: Uint8Array): string {
  return base58btc.encode(Buffer.concat([PEER_ID_HEAD, publicKey])).slice(1)
}
