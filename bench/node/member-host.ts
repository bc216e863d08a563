/** A member of a mesh that has a network host and no daemon. */
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { packageVersion } from '../../src/io/package-version.ts'
import { joinMesh } from '../../src/node/program/join/join-mesh.ts'
import { openLibp2pHost, type Host } from '../../src/node/links/libp2p-host.ts'
import { identityOf, type Identity } from '../../src/node/process/identity.ts'
import { PeerAuthorizer } from '../../src/node/trust/peer-authorizer.ts'
import type { Membership } from '../../src/node/trust/membership-file.ts'
import { decodeJoinToken } from '../../src/wire/trust/join-token.ts'
import { verifyJoinResponse } from '../../src/wire/trust/trust-state.ts'
import { createParentConnector } from '../../src/node/links/parents.ts'
import { Links } from '../../src/node/links/links.ts'
import { encodeObject } from '../../src/wire/codec/cbor.ts'
import {
  CallStatus,
  TrustSyncResponse,
  type NodeRpcCall,
} from '../../src/wire/work/work-messages.ts'
import type { LinkHandlers, PeerLink } from '../../src/node/links/peer-link.ts'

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
  const { trustState } = verifyJoinResponse(membership, identity.peerId, clock.wallMs())
  return openLibp2pHost(deps, {
    privateKeySeed: identity.seed,
    listen,
    handshakeHandler: new PeerAuthorizer(
      {
        clock,
        log,
        trustState,
        certificate: () => membership.certificate,
        take: async (facts) => void trustState.take(facts),
        admits: () => false,
      },
      { program: 'bench', name, peerId: identity.peerId, start: { id: name, place: '' } },
    ),
    connectionsMax: 100,
  })
}

/** Responds to the root's calls as a child that is up to date, and keeps all blobs. */
function answered(call: NodeRpcCall): Promise<Uint8Array<ArrayBuffer>> {
  if (call.method === 'keep')
    return Promise.resolve(encodeObject(CallStatus, { ok: true, bytes: 0, message: '' }))
  if (call.method !== 'trust') return Promise.reject(new Error(`the root asks for ${call.method}`))
  return Promise.resolve(encodeObject(TrustSyncResponse, { known: call.known, facts: [] }))
}

/** Keeps a link to the root, as a daemon does. */
export async function child(
  member: Member,
  root: string,
  worker?: Pick<LinkHandlers, 'onDesired'> & { readonly onLink: (link: PeerLink) => void },
): Promise<AsyncDisposable & { isLinked(): boolean }> {
  const { identity, name, membership } = member
  const host = await hostOf(member, [])
  const links = new Links(
    {
      clock,
      log,
      host,
      linkAuthorizer: {
        checkParent: () => undefined,
        checkChild: () => undefined,
        guard: (handlers) => handlers,
        onLink: () => undefined,
      },
    },
    {
      mesh: packageVersion(),
      boot: name,
      epoch: () => 0,
      record: () => ({
        peerId: identity.peerId,
        name,
        roles: [worker ? 'worker' : 'store'],
        addresses: [],
        http: null,
        certificate: membership.certificate,
      }),
    },
  )
  const parents = createParentConnector(
    {
      ...deps,
      connect: (address, { signal }) =>
        links.dial(address, { ...worker, onCall: answered }, signal),
    },
    { addresses: [root], onLink: (link) => worker?.onLink(link) },
  )
  parents.start()
  return {
    isLinked: () => parents.link() !== undefined,
    async [Symbol.asyncDispose]() {
      await parents.stop()
      await host[Symbol.asyncDispose]()
    },
  }
}
