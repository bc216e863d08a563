/** Public-key encryption: ephemeral X25519 (RFC 7748), HKDF-SHA256 over both public keys, and AES-256-GCM. */
import {
  createCipheriv,
  createDecipheriv,
  createPublicKey,
  diffieHellman,
  generateKeyPairSync,
  hkdfSync,
  type KeyObject,
} from 'node:crypto'
import { MeshError } from '../../base/errors.ts'

export const BOX_KEY_BYTES = 32
const TAG_BYTES = 16
/** A fixed nonce is safe because each message has a fresh key. */
const NONCE = Buffer.alloc(12)
const CONTEXT = 'mesh sealed box v1'
/** DER head of an X25519 SubjectPublicKeyInfo (RFC 8410); 32 key bytes follow. */
const SPKI_HEAD = Buffer.from('302a300506032b656e032100', 'hex')

export interface BoxKeys {
  /** The raw key, BOX_KEY_BYTES long. */
  readonly publicKey: Uint8Array
  readonly privateKey: KeyObject
}

export function makeBoxKeys(): BoxKeys {
  const { publicKey, privateKey } = generateKeyPairSync('x25519')
  const der = publicKey.export({ type: 'spki', format: 'der' })
  return { publicKey: new Uint8Array(der.subarray(-BOX_KEY_BYTES)), privateKey }
}

/** Encrypts bytes to a public key. Throws MESH0210 if the key is invalid. */
export function seal(bytes: Uint8Array, publicKey: Uint8Array): Uint8Array {
  const own = makeBoxKeys()
  const key = sharedKey(own.privateKey, publicKey, [own.publicKey, publicKey])
  const cipher = createCipheriv('aes-256-gcm', key, NONCE)
  const sealed = Buffer.concat([cipher.update(bytes), cipher.final()])
  return Buffer.concat([own.publicKey, cipher.getAuthTag(), sealed])
}

/** Decrypts a box. Throws MESH0210 if it is for another key or was tampered with. */
export function unseal(box: Uint8Array, { publicKey, privateKey }: BoxKeys): Uint8Array {
  const sender = box.subarray(0, BOX_KEY_BYTES)
  const tag = box.subarray(BOX_KEY_BYTES, BOX_KEY_BYTES + TAG_BYTES)
  try {
    const key = sharedKey(privateKey, sender, [sender, publicKey])
    const decipher = createDecipheriv('aes-256-gcm', key, NONCE, { authTagLength: TAG_BYTES })
    decipher.setAuthTag(tag)
    return Buffer.concat([
      decipher.update(box.subarray(BOX_KEY_BYTES + TAG_BYTES)),
      decipher.final(),
    ])
  } catch (error) {
    throw new MeshError('MESH0210', 'the encrypted bytes cannot be decrypted', { cause: error })
  }
}

/** Derives the symmetric key shared with a peer. Throws MESH0210 for an invalid public key. */
function sharedKey(own: KeyObject, other: Uint8Array, info: readonly Uint8Array[]): Uint8Array {
  if (other.byteLength !== BOX_KEY_BYTES)
    throw new MeshError('MESH0210', `a key of X25519 has ${BOX_KEY_BYTES} bytes`)
  const publicKey = createPublicKey({
    key: Buffer.concat([SPKI_HEAD, other]),
    format: 'der',
    type: 'spki',
  })
  const secret = sharedSecret(own, publicKey)
  return new Uint8Array(
    hkdfSync('sha256', secret, Buffer.alloc(0), Buffer.concat([Buffer.from(CONTEXT), ...info]), 32),
  )
}

/** Computes the X25519 secret. Rejects small-order points, whose secret is predictable (RFC 7748, 6.1). */
function sharedSecret(privateKey: KeyObject, publicKey: KeyObject): Buffer {
  try {
    return diffieHellman({ privateKey, publicKey })
  } catch (error) {
    throw new MeshError('MESH0210', 'the key of X25519 is of no use', { cause: error })
  }
}
