/** Opens a member's connections to a node over HTTPS, or to the leader of several roots. */
import type { Clock } from '../../base/clock.ts'
import { connectErrorText } from '../../base/connect-error-text.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import type { IssuedCertificate } from '../../wire/trust/handshake.ts'
import type { RootList } from '../../wire/trust/roots.ts'
import type { Signer } from '../../wire/core/signature.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import { handshakeAsMember, renewExpiredCertificate, TLS_PASSTHROUGH_HINT } from './handshake.ts'
import type { StoredLogin } from './login-file.ts'
import { TlsAgent } from './tls-agent.ts'

export interface MemberIdentity {
  readonly clock: Clock
  readonly signer: Signer
  readonly trustState: TrustState
  readonly certificate: StoredLogin['certificate']
}

export interface NodeConnection {
  readonly url: URL
  readonly agent: TlsAgent
  /** The mesh's roots. Set only if there are several and this node is their leader. */
  readonly roots: RootList | undefined
}

/**
 * Connects to all URLs in parallel and keeps the first node accepted by `fits`. If all fail, throws a node's rejection
 * if there is one, otherwise the first error.
 */
export async function connectToFirstNode(
  memberIdentity: MemberIdentity,
  urls: readonly URL[],
  {
    fits = () => true,
    signal,
  }: { readonly fits?: (roots: RootList | undefined) => boolean; readonly signal: AbortSignal },
): Promise<NodeConnection> {
  const { clock, signer } = memberIdentity
  const tries = urls.map((url) => ({ url, agent: new TlsAgent(memberIdentity, url) }))
  let nodeConnection: NodeConnection | undefined
  try {
    const meetings = tries.map(async ({ url, agent }): Promise<NodeConnection> => {
      const roots = await handshakeAsMember({ clock, agent, url, signer }, memberIdentity).catch(
        (error: unknown) => {
          throw toUnreachableError(error, url)
        },
      )
      if (fits(roots)) return { url, agent, roots }
      throw new MeshError('MESH0120', `${url.host} is not the leader`)
    })
    return (nodeConnection = await raceWithAbort(Promise.any(meetings), signal))
  } catch (error) {
    throw mostTelling(error)
  } finally {
    for (const { agent } of tries) if (agent !== nodeConnection?.agent) agent.destroy()
  }
}

/** Asks all URLs in parallel to replace an expired certificate. Throws like `connectToFirstNode`. */
export async function renewAtFirstNode(
  memberIdentity: MemberIdentity,
  urls: readonly URL[],
): Promise<IssuedCertificate> {
  const talks = urls.map((url) => ({
    ...memberIdentity,
    url,
    agent: new TlsAgent(memberIdentity, url),
  }))
  try {
    return await Promise.any(
      talks.map((talk) =>
        renewExpiredCertificate(talk, memberIdentity).catch((error: unknown) => {
          throw toUnreachableError(error, talk.url)
        }),
      ),
    )
  } catch (error) {
    throw mostTelling(error)
  } finally {
    for (const { agent } of talks) agent.destroy()
  }
}

const mostTelling = (error: unknown): unknown =>
  error instanceof AggregateError
    ? (error.errors.find((one) => !hasCode(one, 'MESH0120', 'MESH0112')) ?? error.errors[0])
    : error

/** Converts network and TLS errors to MESH0120 with the node's address. Returns other errors unchanged. */
export function toUnreachableError(error: unknown, url: URL): unknown {
  const refusal = error instanceof Error && 'code' in error ? String(error.code) : ''
  if (refusal.startsWith('ERR_SSL_'))
    return new MeshError(
      'MESH0120',
      `${url.host} is no node of a mesh: it does not speak TLS as nodes do (${refusal})`,
      { hints: [TLS_PASSTHROUGH_HINT], cause: error },
    )
  const isUnreachable = hasCode(
    error,
    'ECONNREFUSED',
    'ECONNRESET',
    'EHOSTUNREACH',
    'ENETUNREACH',
    'ENOTFOUND',
    'EAI_AGAIN',
    'ETIMEDOUT',
    'EPROTO',
  )
  if (!isUnreachable) return error
  return new MeshError('MESH0120', `no node answers: ${connectErrorText(error, url.href)}`, {
    where: url.origin,
    hints: [
      'its port is that of mesh-node --http, which has to listen for other machines: --http :7420',
    ],
    cause: error,
  })
}
