/** The handshake with a node over HTTPS. It ties the TLS certificate to a node identity and enrolls new members. */
import { request as httpRequest, type IncomingMessage } from 'node:http'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { RootList } from '../../wire/trust/roots.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { MeshError } from '../../base/errors.ts'
import type { Clock } from '../../base/clock.ts'
import {
  HANDSHAKE_RESPONSE_BYTES_MAX,
  Handshake,
  HandshakeResponse,
  refusalError,
  type IssuedCertificate,
  type JoinResponse,
} from '../../wire/trust/handshake.ts'
import type { JoinToken } from '../../wire/trust/join-token.ts'
import { signRenewalProof } from '../../wire/trust/renewal-proof.ts'
import { shortId } from '../../wire/trust/short-id.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import {
  HANDSHAKE_PATH,
  verifyHandshakeResponse,
  signHandshake,
} from '../../wire/trust/web-handshake.ts'
import { packageVersion } from '../../io/package-version.ts'
import type { TlsAgent } from './tls-agent.ts'
import { checkProtocol, PROTOCOL_VERSIONS } from '../../wire/trust/protocol-version.ts'

export const LOGIN_HINTS = [
  'an operator makes a token: mesh token create --role client',
  'then here: mesh login TOKEN   (or set MESH_TOKEN)',
]

/** Hint for a reverse proxy that terminates TLS, which the handshake treats as a man in the middle. */
export const TLS_PASSTHROUGH_HINT =
  'a reverse proxy has to pass TLS on as it is; take the address of the node itself'

interface Talk {
  readonly clock: Clock
  readonly agent: TlsAgent
  readonly url: URL
  readonly signer: Signer
}

/**
 * Exchanges a join token for a certificate. Sends the secret only after the server proves that it is the token's root.
 * Throws MESH0112 for any other server, or the root's error.
 */
export async function redeemJoinToken(
  talk: Talk,
  token: JoinToken,
  name: string,
): Promise<JoinResponse> {
  const { host } = talk.url
  // An anonymous handshake is rejected, but the signed rejection identifies the server.
  const { speaker } = await greet(talk, {})
  if (speaker !== token.root)
    throw new MeshError(
      'MESH0112',
      `the machine at ${host} is not the root of the token: expected ${shortId(token.root)}, got ${shortId(speaker)}`,
      {
        where: talk.url.href,
        hints: ['nothing secret was sent', 'make a new token: mesh token create'],
      },
    )
  const { answer } = await greet(talk, { join: { secret: new Uint8Array(token.secret), name } })
  if (answer.type === 'joined') return answer.joined
  if (answer.type === 'refused') throw refused(answer, host, 'the root refuses this token')
  throw new MeshError('MESH0210', `${host} accepts the token without admitting this machine`)
}

/**
 * Performs the handshake as a member. Returns the list of roots if the server is their leader. Throws MESH0112 if the
 * server is not a node of this mesh, or the server's error.
 */
export async function handshakeAsMember(
  talk: Talk,
  {
    trustState,
    certificate,
  }: { readonly trustState: TrustState; readonly certificate: JoinResponse['certificate'] },
): Promise<RootList | undefined> {
  const { host } = talk.url
  const { answer, speaker } = await greet(talk, { certificate })
  if (answer.type === 'refused') throw refused(answer, host, 'the node there does not admit you')
  if (answer.type === 'welcome') trustState.take(answer.successions)
  const roles =
    answer.type === 'welcome' && answer.certificate !== undefined
      ? trustState.admit(answer.certificate, speaker, talk.clock.wallMs()).roles
      : []
  if (!hasPermission(roles, 'answer'))
    throw new MeshError('MESH0112', `${shortId(speaker)} at ${host} is no node of your mesh`, {
      where: talk.url.href,
    })
  if (answer.type !== 'welcome') return undefined
  checkProtocol({ ...answer, name: host }, { name: 'this machine', program: packageVersion() })
  return answer.roots
}

/** Exchanges an expired certificate for a new one, which it verifies. Throws the server's error. */
export async function renewExpiredCertificate(
  talk: Talk,
  {
    trustState,
    certificate,
  }: { readonly trustState: TrustState; readonly certificate: JoinResponse['certificate'] },
): Promise<IssuedCertificate> {
  const { clock, signer, url } = talk
  const renewal = signRenewalProof(signer, trustState.mesh, clock.wallMs())
  const { answer } = await greet(talk, { certificate, renewal })
  if (answer.type === 'refused')
    throw refused(answer, url.host, 'the node there does not admit you')
  if (answer.type !== 'renewed')
    throw new MeshError(
      'MESH0114',
      `your certificate has expired, and ${url.host} has not renewed it`,
    )
  trustState.take(answer.renewed.successions)
  trustState.judge(answer.renewed.certificate, signer.peerId, clock.wallMs())
  return answer.renewed
}

/** Converts a rejection to an error. Drops the server's hints on rejoining, which apply only to daemons. */
function refused(
  answer: Extract<HandshakeResponse, { readonly type: 'refused' }>,
  host: string,
  message: string,
): MeshError {
  const said = answer.code === 'MESH0113' ? { ...answer, hints: [] } : answer
  return refusalError(said, host, { message, hints: LOGIN_HINTS })
}

async function greet(
  { clock, agent, url, signer }: Talk,
  more: Pick<Handshake, 'join' | 'certificate' | 'renewal'>,
): Promise<{ readonly answer: HandshakeResponse; readonly speaker: string }> {
  const server = await agent.certificate()
  const words: Handshake = {
    v: 1,
    versions: PROTOCOL_VERSIONS,
    program: packageVersion(),
    wallMs: clock.wallMs(),
    successions: [],
    ...more,
  }
  const question = signHandshake(encodeObject(Handshake, words), server, signer)
  const { promise, resolve, reject } = Promise.withResolvers<IncomingMessage>()
  httpRequest({
    agent,
    host: url.hostname,
    method: 'POST',
    path: HANDSHAKE_PATH,
    headers: { host: url.host, 'content-length': question.byteLength },
  })
    .once('response', resolve)
    .on('error', reject)
    .end(question)
  const response = await promise
  const bytes = await collectBytes(response, HANDSHAKE_RESPONSE_BYTES_MAX + 1024)
  if (response.statusCode !== 200)
    throw new MeshError(
      'MESH0120',
      `${url.host} is no node of a mesh: it answers ${response.statusCode}`,
      { hints: [TLS_PASSTHROUGH_HINT] },
    )
  const heard = verifyHandshakeResponse(bytes, question, server)
  return {
    answer: decodeObject(HandshakeResponse, heard.words, 'handshake response'),
    speaker: heard.speaker,
  }
}
