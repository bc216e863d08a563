/** A member of a mesh that has a network host and no daemon. */
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { joinMesh } from '../../src/node/program/join/join-mesh.ts'
import { openLibp2pHost, type Host } from '../../src/node/links/libp2p-host.ts'
import { identityOf, type Identity } from '../../src/node/process/identity.ts'
import { PeerAuthorizer } from '../../src/node/trust/peer-authorizer.ts'
import type { Membership } from '../../src/node/trust/membership-file.ts'
import { decodeJoinToken } from '../../src/wire/trust/join-token.ts'
import { verifyJoinResponse } from '../../src/wire/trust/trust-store.ts'

const clock = systemClock()
const random = systemRandom()
const log = pino({ level: 'silent' })
const deps = { clock, random, log }

export interface Member {
  readonly identity: Identity
  readonly name: string
  readonly membership: Membership
}

export async function joined(token: string, name: string, signal: AbortSignal): Promise<Member> {
  const identity = identityOf(new Uint8Array(random.bytes(32)))
  const { membership } = await joinMesh(deps, {
    token: decodeJoinToken(token),
    identity,
    name,
    program: 'bench',
    signal,
  })
  return { identity, name, membership }
}

/** Opens a libp2p host for the member. */
export function hostOf(
  { identity, name, membership }: Member,
  listen: readonly string[],
): Promise<Host> {
  const { trustStore } = verifyJoinResponse(membership, identity.peerId, clock.wallMs())
  return openLibp2pHost(deps, {
    privateKeySeed: identity.seed,
    listen,
    handshakeHandler: new PeerAuthorizer(
      {
        clock,
        log,
        trustStore,
        certificate: () => membership.certificate,
        take: async (facts) => void trustStore.take(facts),
        admits: () => false,
      },
      { program: 'bench', name, peerId: identity.peerId, start: { id: name, place: '' } },
    ),
    connectionsMax: 100,
  })
}
