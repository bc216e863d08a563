/**
 * The first words on a connection between two nodes, before anything else is said on it: who dials, and then
 * either who answers or a refusal. Noise has proved both keys by then.
 *
 * These forms hold for every version of the protocol: they are how two versions find out about each other.
 */
import * as z from 'zod'
import { isErrorCode, MeshError } from '../../base/errors.ts'
import { NodeName, text } from '../core/names.ts'
import { RootList, StandbyGrant } from './roots.ts'
import { CertificateBytes, WallMs } from './certificate.ts'
import { TrustFactBytes } from './trust-fact.ts'

/** Of what a stranger sends. */
export const GREETING_BYTES_MAX = 16 * 1024
/** Of an answer, which may hold the successions of an old mesh. */
export const ANSWER_BYTES_MAX = 1024 * 1024
export const SUCCESSIONS_TOLD_MAX = 16
export const PLACE_MAX = 512
/** How far two clocks may be apart. */
export const SKEW_MS = 5 * 60_000

const who = {
  /** Of the messages between nodes. */
  versions: z.object({ min: z.int().min(0), max: z.int().min(0) }),
  /** Version of the program, for people. */
  program: text(64),
  /** What its clock says. */
  wallMs: WallMs,
  /** Of its process. Two that run at once with one key are two machines; `place` tells people where: HOST:DIRECTORY. */
  start: z.object({ id: text(64), place: text(PLACE_MAX) }).optional(),
  /** Absent from a node that belongs to no mesh. */
  certificate: CertificateBytes.optional(),
  /** The newest ones, for somebody who was away when the authority changed. */
  successions: z.array(TrustFactBytes).max(SUCCESSIONS_TOLD_MAX).default([]),
}
const Who = z.object(who)
/** What a node says of itself. */
export type Who = z.infer<typeof Who>

/** What a joiner gives for a certificate. */
export const JoinRequest = z.object({
  secret: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength <= 64),
  /** What it would like to be called. */
  name: NodeName,
})
export type JoinRequest = z.infer<typeof JoinRequest>

/** What a joiner gets. */
export const Joined = z.object({
  certificate: CertificateBytes,
  /** How the authority that signed it follows from the one that the mesh is named after. */
  successions: z.array(TrustFactBytes).max(64),
  /** The name of the root, for people. */
  root: NodeName,
  /** For a token that adds a root. The certificate is of no use then. */
  standby: StandbyGrant.optional(),
})
export type Joined = z.infer<typeof Joined>

export const Greeting = z.object({ v: z.literal(1), ...who, join: JoinRequest.optional() })
export type Greeting = z.infer<typeof Greeting>

/** A stranger is told the code alone. */
const Refused = z.object({
  type: z.literal('refused'),
  code: text(16),
  message: text(2048),
  hints: z.array(text(512)).max(4),
})
export const GreetingAnswer = z.discriminatedUnion('type', [
  z.object({ type: z.literal('welcome'), ...who, roots: RootList.optional() }),
  z.object({ type: z.literal('joined'), joined: Joined }),
  Refused,
])
export type GreetingAnswer = z.infer<typeof GreetingAnswer>

/** What a refusal tells, where it tells nothing more with the words and hints given. */
export function refusalError(
  { code, message, hints }: z.infer<typeof Refused>,
  where: string,
  otherwise: { readonly message: string; readonly hints?: readonly string[] },
): MeshError {
  return new MeshError(
    isErrorCode(code) ? code : 'MESH0123',
    `${where}: ${message || otherwise.message}`,
    {
      where,
      hints: hints.length === 0 ? (otherwise.hints ?? []) : hints,
    },
  )
}
