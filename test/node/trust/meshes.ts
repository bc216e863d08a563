/** Authorities, members and their certificates, without a network. */
import assert from 'node:assert/strict'
import { mkdtemp } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pino } from 'pino'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { openIdentity, identityDirectory } from '../../../src/node/process/identity.ts'
import { MembersApi, type MembersApiDeps } from '../../../src/node/coordinator/fleet/members-api.ts'
import { writeMembership, type Membership } from '../../../src/node/trust/membership-file.ts'
import type { Registrar } from '../../../src/node/trust/registrar.ts'
import { localState } from '../../../src/node/roots/local-state.ts'
import { openTrust, type NodeTrustState } from '../../../src/node/trust/trust.ts'
import type { Signer } from '../../../src/wire/core/signature.ts'
import { verifyCertificateSignature } from '../../../src/wire/trust/certificate.ts'
import type { CreateTokenRequest } from '../../../src/wire/api/members.ts'

const HOUR_MS = 3600_000
export const log = pino({ level: 'silent' })

/** Creates the root of a new mesh in a new directory. The caller disposes of both. */
export async function rootOf(
  options: {
    readonly clock?: Clock
    readonly name?: string
    readonly directory?: string
    readonly certificateMs?: number
  } = {},
): Promise<{
  readonly trust: NodeTrustState
  readonly signer: Signer
  readonly directory: string
}> {
  const { clock = systemClock(), name = 'root', certificateMs = 30 * 24 * 3600_000 } = options
  const directory = options.directory ?? (await mkdtemp(join(tmpdir(), 'mesh-trust-')))
  const random = systemRandom()
  const { signer } = await openIdentity({ random }, { directory })
  const trust = await openTrust(
    { clock, random, log, signer, audit: { read: async () => [] }, state: localState(directory) },
    {
      identity: identityDirectory(directory),
      name,
      hasParents: false,
      certificateMs,
    },
  )
  return { trust, signer, directory }
}

/** Returns the members API of a root. */
export function membersApiOf(
  { trust, signer }: { trust: NodeTrustState; signer: Signer },
  {
    addresses = ['/ip4/10.0.0.7/tcp/7421'],
    http = '',
    isForOthers,
  }: Pick<MembersApiDeps, 'isForOthers'> & {
    readonly addresses?: readonly string[]
    readonly http?: string
  } = {},
): MembersApi {
  return new MembersApi({
    trust,
    wallMs: () => Date.now(),
    addresses: () => addresses,
    http: () => http,
    isForOthers,
    tlsKeyFingerprint: () => '',
    self: { name: 'root', peerId: signer.peerId },
  })
}

/** Creates a join token and returns its id and secret. */
export async function tokenOf(
  { trust }: { readonly trust: NodeTrustState },
  order: Partial<CreateTokenRequest> = {},
): Promise<{ readonly id: string; readonly secret: Uint8Array<ArrayBuffer> }> {
  const whole = { roles: ['worker' as const], tags: [], ttlMs: HOUR_MS, uses: 1, ...order }
  const { token, secret } = await registrarOf(trust).createToken(whole, 'ann')
  return { id: token.id, secret: new Uint8Array(secret) }
}

export function registrarOf({ registrar }: NodeTrustState): Registrar {
  assert(registrar !== undefined, 'this node is no root')
  return registrar
}

/** Creates a member of the root's mesh in a new directory. The caller disposes of both. */
export async function memberOf(
  root: { readonly trust: NodeTrustState },
  options: {
    readonly name: string
    readonly clock: Clock
    readonly order?: Partial<CreateTokenRequest>
  },
): Promise<Awaited<ReturnType<typeof rootOf>>> {
  const { name, clock, order } = options
  const directory = await mkdtemp(join(tmpdir(), 'mesh-trust-'))
  const { signer } = await openIdentity({ random: systemRandom() }, { directory })
  const { secret } = await tokenOf(root, order)
  const { joined } = await registrarOf(root.trust).join({ secret, name }, signer.peerId)
  const { certificate, successions } = joined
  const mesh = verifyCertificateSignature(certificate).mesh
  const membership: Membership = { v: 1, mesh, certificate, successions, parents: [] }
  await writeMembership(identityDirectory(directory), membership)
  return rootOf({ name, clock, directory })
}
