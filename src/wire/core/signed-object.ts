/** Signed statements: an object's canonical encoding, followed by the signature of the peer that it names as signer. */
import type { z } from 'zod'
import { MeshError } from '../../base/errors.ts'
import { decodeCanonical, encodeObject } from '../codec/cbor.ts'
import { SIGNATURE_BYTES, signBytes, verifyBytes, type Signer } from './signature.ts'

export interface SignedObjectFormat<T> {
  /** Description for error messages, e.g. `a certificate`. */
  readonly what: string
  /** Domain separation prefix of the signed bytes. Never reused. */
  readonly context: string
  readonly schema: z.ZodType<T>
  readonly signerOf: (value: T) => string
  readonly bytesMax: number
}

/** Encodes and signs `value`, which must name `signer` as its signer. */
export function signObject<T>(
  { context, schema }: SignedObjectFormat<T>,
  value: T,
  signer: Signer,
): Uint8Array<ArrayBuffer> {
  const body = encodeObject(schema, value)
  const { signature } = signBytes(signer, signedBytes(context, body))
  return new Uint8Array(Buffer.concat([body, signature]))
}

/** Decodes a signed object and verifies its signature. The caller decides if it trusts the signer. Throws MESH0210. */
export function verifySignedObject<T>(kind: SignedObjectFormat<T>, bytes: Uint8Array): T {
  const value = decodeUnverifiedObject(kind, bytes)
  if (isSigned(kind, value, bytes)) return value
  throw new MeshError('MESH0210', `${kind.what} is not signed by ${kind.signerOf(value)}`)
}

/** Decodes a signed object without checking its signature, which is ten times faster. Throws MESH0210. */
export function decodeUnverifiedObject<T>(
  { what, schema, bytesMax }: SignedObjectFormat<T>,
  bytes: Uint8Array,
): T {
  if (bytes.byteLength > bytesMax)
    throw new MeshError(
      'MESH0210',
      `${what} has ${bytes.byteLength} bytes, the limit is ${bytesMax}`,
    )
  return decodeCanonical(schema, bodyOf(bytes), what)
}

/** Verifies the signature in `bytes` against the signer named in the decoded `value`. */
export function isSigned<T>(
  { context, signerOf }: SignedObjectFormat<T>,
  value: T,
  bytes: Uint8Array,
): boolean {
  const signature = new Uint8Array(bytes.subarray(-SIGNATURE_BYTES))
  return (
    signature.byteLength === SIGNATURE_BYTES &&
    verifyBytes({ peerId: signerOf(value), signature }, signedBytes(context, bodyOf(bytes)))
  )
}

const bodyOf = (bytes: Uint8Array): Uint8Array =>
  new Uint8Array(bytes.subarray(0, -SIGNATURE_BYTES))

const signedBytes = (context: string, body: Uint8Array): Buffer =>
  Buffer.concat([Buffer.from(`${context}\0`), body])
