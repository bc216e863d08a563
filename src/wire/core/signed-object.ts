/**
 * Small statements that travel as bytes: the canonical encoding of an object, and after it the signature of
 * the peer that the object names as its signer.
 */
import type { z } from 'zod'
import { MeshError } from '../../base/errors.ts'
import { decodeCanonical, encodeObject } from '../codec/cbor.ts'
import { SIGNATURE_BYTES, signBytes, verifyBytes, type Signer } from './signature.ts'

/** One kind of statement. */
export interface StatementKind<T> {
  /** `a certificate`, for messages. */
  readonly what: string
  /** Signed before the bytes, so that a statement of one kind is none of another. Never reused. */
  readonly context: string
  readonly schema: z.ZodType<T>
  readonly signerOf: (value: T) => string
  readonly bytesMax: number
}

/** The caller names `signer` in the value. */
export function signObject<T>(
  { context, schema }: StatementKind<T>,
  value: T,
  signer: Signer,
): Uint8Array<ArrayBuffer> {
  const body = encodeObject(schema, value)
  const { signature } = signBytes(signer, signedBytes(context, body))
  return new Uint8Array(Buffer.concat([body, signature]))
}

/** What it says, if the one that it names signed it. Whether that one counts is the caller's. Throws MESH0210. */
export function openObject<T>(kind: StatementKind<T>, bytes: Uint8Array): T {
  const value = readObject(kind, bytes)
  if (isSigned(kind, value, bytes)) return value
  throw new MeshError('MESH0210', `${kind.what} is not signed by ${kind.signerOf(value)}`)
}

/** What it says, whoever signed it: a tenth of the work, for who has to look at many. Throws MESH0210. */
export function readObject<T>({ what, schema, bytesMax }: StatementKind<T>, bytes: Uint8Array): T {
  if (bytes.byteLength > bytesMax)
    throw new MeshError(
      'MESH0210',
      `${what} has ${bytes.byteLength} bytes, the limit is ${bytesMax}`,
    )
  return decodeCanonical(schema, bodyOf(bytes), what)
}

/** Whether the one that it names signed it. `value` is what it says. */
export function isSigned<T>(
  { context, signerOf }: StatementKind<T>,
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
