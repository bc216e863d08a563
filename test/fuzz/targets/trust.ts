/** Fuzzes signed statements, and the messages of unauthenticated peers. */
import assert from 'node:assert/strict'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { SIGNATURE_BYTES } from '../../../src/wire/core/signature.ts'
import { verifyCertificateSignature } from '../../../src/wire/trust/certificate.ts'
import { Handshake, HandshakeResponse } from '../../../src/wire/trust/handshake.ts'
import { decodeJoinToken, encodeJoinToken } from '../../../src/wire/trust/join-token.ts'
import { verifyProofSignature, signCallerProof } from '../../../src/wire/trust/proof.ts'
import { makeBoxKeys, seal, unseal } from '../../../src/wire/trust/sealed-box.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { verifyCaStatement } from '../../../src/wire/trust/trust-fact.ts'
import {
  signHandshakeResponse,
  verifyHandshakeResponse,
  verifyHandshake,
  signHandshake,
} from '../../../src/wire/trust/web-handshake.ts'
import { LogTickets } from '../../../src/node/trust/log-tickets.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import {
  certify,
  FIRST,
  MEMBER,
  NOW_MS,
  POLICY,
  PROOF,
  REVOCATION,
  say,
  SUCCESSION,
} from '../../wire/trust/samples.ts'
import { BYTES, cbor, type Decoder } from '../target.ts'

const SIGNED = cbor({ tailBytes: SIGNATURE_BYTES })
const SERVER = sha256('the certificate of a server')

/** Returns a target that checks that only the exact signed bytes are accepted. */
function statement(
  name: string,
  samples: readonly Uint8Array[],
  open: (bytes: Uint8Array) => unknown,
): Decoder {
  const signed = new Set(samples.map((sample) => sha256(sample)))
  return {
    name,
    form: SIGNED,
    samples,
    run(bytes) {
      open(bytes)
      assert(signed.has(sha256(bytes)), 'nobody signed that')
    },
  }
}

const who = {
  versions: { min: 1, max: 1 },
  program: '0.1.0',
  wallMs: NOW_MS,
  certificate: certify(),
  successions: [say(SUCCESSION)],
}
const greetings = [
  { v: 1 as const, ...who },
  { v: 1 as const, ...who, join: { secret: new Uint8Array(16), name: 'arm-1' } },
].map((greeting) => encodeObject(Handshake, greeting))
const answers = [
  { type: 'welcome' as const, ...who },
  { type: 'refused' as const, code: 'MESH0113', message: 'revoked', hints: ['x'] },
  {
    type: 'joined' as const,
    joined: { certificate: certify(), successions: [say(SUCCESSION)], root: 'r1' },
  },
].map((answer) => encodeObject(HandshakeResponse, answer))

const question = signHandshake(greetings[0] ?? new Uint8Array(), SERVER, MEMBER)
const heard = signHandshakeResponse(answers[0] ?? new Uint8Array(), question, SERVER, FIRST)
const token = encodeJoinToken({
  root: FIRST.peerId,
  secret: new Uint8Array(16).fill(7),
  roles: ['worker', 'store'],
  notAfterWallMs: NOW_MS,
  places: [['build-1.example.org', 7421, 7420]],
})
const facts = [SUCCESSION, REVOCATION, POLICY].map((fact) => say(fact))
const keys = makeBoxKeys()
const box = seal(Buffer.from('secret'), keys.publicKey)
const tickets = new LogTickets({
  clock: new ManualClock(),
  signer: FIRST,
  certificate: () => undefined,
  trustState: undefined,
  standingOf: () => undefined,
})
const ticket = tickets.mint('a-aaaaaaaa')

export const TRUST: readonly Decoder[] = [
  statement('certificate', [certify()], verifyCertificateSignature),
  statement('trust-fact', facts, verifyCaStatement),
  statement('proof', [signCallerProof(PROOF, MEMBER)], verifyProofSignature),
  statement('log-ticket', [Buffer.from(ticket, 'base64url')], (bytes) =>
    tickets.check(Buffer.from(bytes).toString('base64url'), 'a-aaaaaaaa', FIRST.peerId),
  ),
  {
    name: 'trust-book',
    form: SIGNED,
    samples: facts,
    run(bytes) {
      const trustState = new TrustState(FIRST.peerId)
      const taken = trustState.take([new Uint8Array(bytes), ...facts])
      assert(taken.length <= facts.length, 'it believes what nobody signed')
    },
  },
  {
    name: 'greeting',
    form: cbor(),
    samples: greetings,
    run: (bytes) => encodeObject(Handshake, decodeObject(Handshake, bytes, 'greeting')),
  },
  {
    name: 'greeting-answer',
    form: cbor(),
    samples: answers,
    run: (bytes) =>
      encodeObject(HandshakeResponse, decodeObject(HandshakeResponse, bytes, 'answer')),
  },
  {
    name: 'web-greeting',
    form: cbor(),
    samples: [question],
    run(bytes) {
      assert.equal(verifyHandshake(bytes, SERVER).speaker, MEMBER.peerId, 'nobody signed that')
    },
  },
  {
    name: 'web-greeting-answer',
    form: cbor(),
    samples: [heard],
    run(bytes) {
      assert.equal(
        verifyHandshakeResponse(bytes, question, SERVER).speaker,
        FIRST.peerId,
        'nobody signed that',
      )
    },
  },
  {
    name: 'join-token',
    form: BYTES,
    samples: [Buffer.from(token)],
    run(bytes) {
      const text = Buffer.from(bytes).toString('latin1')
      // A token is found in any text, whatever surrounds it and breaks its lines.
      const letters = text.replaceAll(/[^A-Za-z0-9_]/g, '')
      assert(letters.includes(encodeJoinToken(decodeJoinToken(text))), text)
    },
  },
  {
    name: 'sealed-box',
    form: BYTES,
    samples: [box],
    run(bytes) {
      assert.equal(Buffer.from(unseal(bytes, keys)).toString(), 'secret', 'nobody sealed that')
    },
  },
]
