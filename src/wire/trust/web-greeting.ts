/**
 * The first words of a client over HTTPS, where certificates of TLS prove no peer id: each side signs what it says
 * together with the hash of the server's certificate, so that nobody in between can pass it on.
 *
 * `POST /greeting`, dag-cbor in both directions. A client that wants to join first says nothing of itself: the
 * refusal that it gets is signed, and so proves whom it talks to.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { decodeObject, encodeObject } from '../codec/cbor.ts'
import { digestBytes, sha256, type Digest } from '../core/digest.ts'
import { PeerId } from '../core/names.ts'
import { SIGNATURE_BYTES, signBytes, verifyBytes, type Signer } from '../core/signature.ts'
import { ANSWER_BYTES_MAX, GREETING_BYTES_MAX } from './greeting.ts'

export const GREETING_PATH = '/greeting'
export const WEB_GREETING_BYTES_MAX = GREETING_BYTES_MAX + 1024

const spokenIn = (bytesMax: number) =>
  z.object({
    v: z.literal(1),
    /** Greeting, or GreetingAnswer, in dag-cbor. */
    words: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= bytesMax),
    speaker: PeerId,
    signature: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === SIGNATURE_BYTES),
  })
const Asked = spokenIn(GREETING_BYTES_MAX)
const Answered = spokenIn(ANSWER_BYTES_MAX)
type Spoken = z.infer<typeof Asked>

const ASKED = 'mesh web greeting v1\0'
const ANSWERED = 'mesh web greeting answer v1\0'

/** `server` is the sha256 of the DER of the certificate that the server showed. */
export function sayGreeting(
  words: Uint8Array<ArrayBuffer>,
  server: Digest,
  speaker: Signer,
): Uint8Array<ArrayBuffer> {
  return encodeObject(Asked, spokenBy(speaker, words, boundTo(ASKED, server)))
}

/** Throws MESH0210 for what its speaker did not sign for this server. */
export function hearGreeting(bytes: Uint8Array, server: Digest): Spoken {
  return checked(decodeObject(Asked, bytes, 'greeting'), boundTo(ASKED, server))
}

/** `question` is what `sayGreeting` gave: the answer is to that alone. */
export function answerGreeting(
  words: Uint8Array<ArrayBuffer>,
  question: Uint8Array,
  server: Digest,
  speaker: Signer,
): Uint8Array<ArrayBuffer> {
  return encodeObject(Answered, spokenBy(speaker, words, boundTo(ANSWERED, server, question)))
}

/** Throws MESH0210. */
export function hearAnswer(bytes: Uint8Array, question: Uint8Array, server: Digest): Spoken {
  return checked(
    decodeObject(Answered, bytes, 'answer to the greeting'),
    boundTo(ANSWERED, server, question),
  )
}

function boundTo(context: string, server: Digest, question?: Uint8Array): Buffer {
  const to = question === undefined ? [] : [digestBytes(sha256(question))]
  return Buffer.concat([Buffer.from(context), digestBytes(server), ...to])
}

function spokenBy(speaker: Signer, words: Uint8Array<ArrayBuffer>, bound: Buffer): Spoken {
  const { signature } = signBytes(speaker, Buffer.concat([bound, words]))
  return { v: 1, words, speaker: speaker.peerId, signature: new Uint8Array(signature) }
}

function checked(spoken: Spoken, bound: Buffer): Spoken {
  const { speaker, signature, words } = spoken
  if (verifyBytes({ peerId: speaker, signature }, Buffer.concat([bound, words]))) return spoken
  throw new MeshError('MESH0210', `${speaker} has not signed that for this connection`)
}
