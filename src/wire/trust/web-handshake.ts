/**
 * The handshake for HTTPS clients (`POST /greeting`, dag-cbor). TLS proves no peer id, so each side signs its message
 * together with the server certificate's hash, which prevents relaying.
 *
 * A joining client first sends an anonymous handshake; the signed refusal authenticates the server.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { decodeObject, encodeObject } from '../codec/cbor.ts'
import { digestBytes, sha256, type Digest } from '../core/digest.ts'
import { PeerId } from '../core/names.ts'
import { SIGNATURE_BYTES, signBytes, verifyBytes, type Signer } from '../core/signature.ts'
import { HANDSHAKE_RESPONSE_BYTES_MAX, HANDSHAKE_BYTES_MAX } from './handshake.ts'

export const HANDSHAKE_PATH = '/greeting'
export const WEB_HANDSHAKE_BYTES_MAX = HANDSHAKE_BYTES_MAX + 1024

const spokenIn = (bytesMax: number) =>
  z.object({
    v: z.literal(1),
    /** dag-cbor of `Handshake` or `HandshakeResponse`. */
    words: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= bytesMax),
    speaker: PeerId,
    signature: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === SIGNATURE_BYTES),
  })
const Asked = spokenIn(HANDSHAKE_BYTES_MAX)
const Answered = spokenIn(HANDSHAKE_RESPONSE_BYTES_MAX)
type Spoken = z.infer<typeof Asked>

const ASKED = 'mesh web greeting v1\0'
const ANSWERED = 'mesh web greeting answer v1\0'

/** Signs and encodes a handshake. `server` is the sha256 of the server's certificate in DER. */
export function signHandshake(
  words: Uint8Array<ArrayBuffer>,
  server: Digest,
  signer: Signer,
): Uint8Array<ArrayBuffer> {
  return encodeObject(Asked, spokenBy(signer, words, boundTo(ASKED, server)))
}

/** Decodes a handshake. Throws MESH0210 unless its sender signed it for this server. */
export function verifyHandshake(bytes: Uint8Array, server: Digest): Spoken {
  return checked(decodeObject(Asked, bytes, 'greeting'), boundTo(ASKED, server))
}

/** Signs a response, binding it to the encoded handshake in `question`. */
export function signHandshakeResponse(
  words: Uint8Array<ArrayBuffer>,
  question: Uint8Array,
  server: Digest,
  signer: Signer,
): Uint8Array<ArrayBuffer> {
  return encodeObject(Answered, spokenBy(signer, words, boundTo(ANSWERED, server, question)))
}

/** Decodes and verifies a handshake response. Throws MESH0210. */
export function verifyHandshakeResponse(
  bytes: Uint8Array,
  question: Uint8Array,
  server: Digest,
): Spoken {
  return checked(
    decodeObject(Answered, bytes, 'answer to the greeting'),
    boundTo(ANSWERED, server, question),
  )
}

function boundTo(context: string, server: Digest, question?: Uint8Array): Buffer {
  const to = question === undefined ? [] : [digestBytes(sha256(question))]
  return Buffer.concat([Buffer.from(context), digestBytes(server), ...to])
}

function spokenBy(signer: Signer, words: Uint8Array<ArrayBuffer>, bound: Buffer): Spoken {
  const { signature } = signBytes(signer, Buffer.concat([bound, words]))
  return { v: 1, words, speaker: signer.peerId, signature: new Uint8Array(signature) }
}

function checked(spoken: Spoken, bound: Buffer): Spoken {
  const { speaker, signature, words } = spoken
  if (verifyBytes({ peerId: speaker, signature }, Buffer.concat([bound, words]))) return spoken
  throw new MeshError('MESH0210', `${speaker} has not signed that for this connection`)
}
