/** Joins a mesh: dials the root that the token names, verifies its key, then exchanges the secret for a certificate. */
import type { Logger } from 'pino'
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { verifyJoinResponse } from '../../../wire/trust/trust-state.ts'
import type { StandbyRootCredentials } from '../../../wire/trust/roots.ts'
import type { Certificate } from '../../../wire/trust/certificate.ts'
import {
  refusalError,
  type Handshake,
  type HandshakeResponse,
  type JoinResponse,
} from '../../../wire/trust/handshake.ts'
import { multiaddrOf, type JoinToken } from '../../../wire/trust/join-token.ts'
import { shortId } from '../../../wire/trust/short-id.ts'
import { WORK_PROTOCOL } from '../../../wire/work/work-messages.ts'
import type { HandshakeHandler, RemoteEnd } from '../../links/handshake-encrypter.ts'
import { isLoopback } from '../../config/config-values.ts'
import { openLibp2pHost } from '../../links/libp2p-host.ts'
import type { Identity } from '../../process/identity.ts'
import type { Membership } from '../../trust/membership-file.ts'
import { PROTOCOL_VERSIONS } from '../../../wire/trust/protocol-version.ts'

export interface JoinResult {
  readonly membership: Membership
  readonly certificate: Certificate
  readonly root: string
  readonly address: string
  /** Set if the token admits this node as a standby root. */
  readonly standby?: StandbyRootCredentials | undefined
}

/**
 * Requests a certificate from the root. Throws MESH0111, MESH0113 or MESH0122 if the root refuses, MESH0112 if the
 * responding node is not that root, and MESH0120 if no node responds.
 */
export async function joinMesh(
  deps: { readonly clock: Clock; readonly log: Logger },
  options: {
    readonly token: JoinToken
    readonly identity: Identity
    readonly name: string
    readonly program: string
    readonly signal: AbortSignal
  },
): Promise<JoinResult> {
  const { token, identity, signal } = options
  const joiner = new Joiner(deps.clock, options)
  await using host = await openLibp2pHost(deps, {
    privateKeySeed: identity.seed,
    listen: [],
    handshakeHandler: joiner,
    connectionsMax: 16,
  })
  const addresses = token.places.flatMap(multiaddrOf)
  if (addresses.length === 0)
    throw new MeshError('MESH0120', 'the join token names no address for nodes', {
      hints: ['start the root with --listen :7421, and make another token'],
    })
  try {
    await host.open({ addresses }, WORK_PROTOCOL, { frameBytesMax: 1024, signal })
  } catch (error) {
    // The dial also fails on success, since the joiner disconnects once it has the certificate.
    if (joiner.joined === undefined) throw withAdvice(error, token)
  }
  if (joiner.joined === undefined) throw new MeshError('MESH0120', 'the root gave no certificate')
  const { joined, address } = joiner.joined
  return resultOf(joined, address, { token, peerId: identity.peerId, wallMs: deps.clock.wallMs() })
}

/** Adds a hint to an "unreachable" error, depending on whether the token has only loopback addresses. */
function withAdvice(error: unknown, { places }: JoinToken): unknown {
  if (!(error instanceof MeshError) || error.code !== 'MESH0120') return error
  const { code, message, where, hints } = error
  const advice = places.every(([host]) => isLoopback(host))
    ? 'only the machine of the root can use this token: for others start the root with --listen :7421 --http :7420, and make another token there'
    : 'check that the root is running (mesh status there), and whether a firewall lets its port through'
  return new MeshError(code, message, {
    ...(where === undefined ? {} : { where }),
    hints: [...hints, advice],
    cause: error,
  })
}

/** Handshake handler that sends the join request only to the root that the token names. */
class Joiner implements HandshakeHandler {
  joined: { readonly joined: JoinResponse; readonly address: string } | undefined
  readonly #clock: Clock
  readonly #options: { token: JoinToken; name: string; program: string }

  constructor(
    clock: Clock,
    options: {
      readonly token: JoinToken
      readonly name: string
      readonly program: string
    },
  ) {
    this.#clock = clock
    this.#options = options
  }

  greet({ peerId, address }: RemoteEnd): Handshake {
    if (this.joined !== undefined) throw hasAll()
    const { token, name, program } = this.#options
    if (peerId !== token.root)
      throw new MeshError(
        'MESH0112',
        `the machine at ${address} is not the root of the token: expected ${shortId(token.root)}, got ${shortId(peerId)}`,
        {
          where: address,
          hints: [
            'wrong address, a reinstalled root, or an intercepted connection; nothing secret was sent',
            'make a new token there: mesh token create',
          ],
        },
      )
    const { secret } = token
    return {
      v: 1,
      versions: PROTOCOL_VERSIONS,
      program,
      wallMs: this.#clock.wallMs(),
      successions: [],
      join: { secret: new Uint8Array(secret), name },
    }
  }

  heard(answer: HandshakeResponse, { address }: RemoteEnd): void {
    if (answer.type === 'joined') {
      this.joined = { joined: answer.joined, address }
      throw hasAll()
    }
    if (answer.type !== 'refused')
      throw new MeshError('MESH0210', `${address} welcomes whoever wants to join`)
    throw refusalError(answer, address, { message: 'the root refuses this node' })
  }

  answer(): Promise<HandshakeResponse> {
    return Promise.resolve({ type: 'refused', code: 'MESH0123', message: '', hints: [] })
  }
}

const hasAll = (): MeshError => new MeshError('MESH0108', 'this node has joined')

function resultOf(
  joined: JoinResponse,
  address: string,
  {
    token,
    peerId,
    wallMs,
  }: { readonly token: JoinToken; readonly peerId: string; readonly wallMs: number },
): JoinResult {
  const { certificate, successions, root, standby } = joined
  const { says } = verifyJoinResponse(joined, peerId, wallMs)
  const parents = token.places
    .flatMap(multiaddrOf)
    .map((multiaddr) => `${multiaddr}/p2p/${token.root}`)
  const isOnNetwork = !isLoopback(address.split('/')[2] ?? '')
  return {
    membership: { v: 1, mesh: says.mesh, certificate, successions, parents, isOnNetwork },
    certificate: says,
    root,
    address,
    standby,
  }
}
