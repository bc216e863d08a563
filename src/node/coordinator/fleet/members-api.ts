/** The coordinator's API for members and join tokens: see wire/api/members.ts. */
import { isIP } from 'node:net'
import type { MissingProgram } from '../../../wire/api/members.ts'
import { MeshError } from '../../../base/errors.ts'
import { encodeObject, parseWith } from '../../../wire/codec/cbor.ts'
import { verifyCertificateSignature } from '../../../wire/trust/certificate.ts'
import { JoinResponse } from '../../../wire/trust/handshake.ts'
import {
  encodeJoinToken,
  TOKEN_ADDRESSES_MAX,
  type RootAddress,
} from '../../../wire/trust/join-token.ts'
import type {
  RenewCertificateRequest,
  RevokeRequest,
  CreateTokenRequest,
} from '../../../wire/api/members.ts'
import {
  TokenQuery,
  type MemberView,
  type RevokeResponse,
  type SupplyRight,
  type StoredMember,
  type StoredToken,
  type CreateTokenResponse,
  type TokenView,
  type WhoAmI,
} from '../../../wire/api/members.ts'
import { maySupply } from '../../trust/supply-right.ts'
import { permittedOperationsOf, servesOthers, type Role } from '../../../wire/trust/roles.ts'
import { verifyProofSignature } from '../../../wire/trust/proof.ts'
import { seal } from '../../../wire/trust/sealed-box.ts'
import { shortId } from '../../../wire/trust/short-id.ts'
import {
  requestsTaintedBy,
  jobsRestartedByRevocation,
} from '../../../scheduler/explain/revocation-view.ts'
import { externalAddressesOf } from '../../links/own-hosts.ts'
import {
  isLoopback,
  isIpv6LinkLocal,
  parseHostPort,
  parseListenAddress,
} from '../../config/config-values.ts'
import { urlOfPath } from '../calls/api-path.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'
import { revokedEvent } from '../driver/follow-revocations.ts'
import type { RootCluster } from './roots.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import type { Registrar } from '../../trust/registrar.ts'
import type { SecretVault } from '../../trust/secret-vault.ts'
import { joinTokenStateOf } from '../../trust/token-state.ts'
import type { NodeTrustState } from '../../trust/trust.ts'

/** Maximum number of addresses in a join token, which is sometimes typed by hand. */
const PLACES_MAX = 2
/** Lifetime of a network-booted machine's join token: enough to download the image and boot. */
const MACHINE_TOKEN_MS = 3600_000

export interface MembersApiDeps {
  readonly trust: NodeTrustState
  readonly secrets?: Pick<SecretVault, 'disown'> | undefined
  readonly roots?: Pick<RootCluster, 'list'> | undefined
  readonly wallMs: () => number
  /** This node's multiaddrs and HTTP URL; empty if it is not listening. */
  readonly addresses: () => readonly string[]
  readonly http: () => string
  /** Returns all hosts at which the HTTP listener is reachable, best first. */
  readonly hosts?: () => readonly string[]
  /** Whether each listener was configured for remote access, regardless of the machine's current addresses. */
  readonly isForOthers?: { readonly nodes: boolean; readonly http: boolean } | undefined
  readonly self: { readonly name: string; readonly peerId: string }
  /** Returns the fingerprint of this node's TLS public key, for curl. See TlsIdentity. */
  readonly tlsKeyFingerprint: () => string
  readonly missingPrograms?: () => Promise<MissingProgram[]>
}

export class MembersApi {
  readonly #deps: MembersApiDeps

  constructor(deps: MembersApiDeps) {
    this.#deps = deps
  }

  whoami({ user, roles, tags }: Principal): WhoAmI {
    const { trust, self } = this.#deps
    const mesh = trust.trustState === undefined ? null : shortId(trust.trustState.mesh)
    const rights = { roles: [...roles], tags: [...tags], may: permittedOperationsOf(roles) }
    return { user, root: self.name, mesh, ...rights }
  }

  /** Renews the caller's certificate. Throws MESH0603 unless its key has signed the call, and the errors of `TrustState.admit`. */
  async renew(body: RenewCertificateRequest, call: UserCall): Promise<{ joined: string }> {
    const { trust, self } = this.#deps
    const held = Buffer.from(body.certificate, 'base64')
    const { name, holder } = verifyCertificateSignature(held)
    if (name !== call.principal.user)
      throw new MeshError(
        'MESH0603',
        `${call.principal.user} may not renew the certificate of ${name}`,
      )
    // A bearer token contains its member's certificate, but does not show that the member has its key now.
    const said = call.proof && verifyProofSignature(call.proof)
    if (said?.holder !== holder || said.subject === null)
      throw new MeshError(
        'MESH0603',
        `only the key of ${name} renews its certificate, not a token`,
        {
          hints: ['run any mesh command on the machine that has the login'],
        },
      )
    const certificate = await this.#desk.renew(held, holder)
    const joined = {
      certificate,
      successions: [...(trust.trustState?.successions ?? [])],
      root: self.name,
    }
    return { joined: Buffer.from(encodeObject(JoinResponse, joined)).toString('base64') }
  }

  tokens(): TokenView[] {
    return this.#desk.tokens.map((token) => this.#tokenView(token))
  }

  async createToken(order: CreateTokenRequest, call: UserCall): Promise<CreateTokenResponse> {
    const query = Object.fromEntries(urlOfPath(call.path).searchParams)
    const { key } = parseWith(TokenQuery, query, 'key that a join token is sealed for')
    const places = this.#named(order) ?? this.#places()
    const isStandby = this.#deps.roots !== undefined && order.roles.includes('root')
    if (isStandby && !call.principal.roles.includes('root'))
      throw new MeshError(
        'MESH0603',
        'a new root gets the keys of the mesh, so only a root makes its token',
        {
          hints: ["run the command on the leader's machine: mesh root ls"],
        },
      )
    const { token, secret } = await this.#desk.createToken(
      { ...order, isStandby },
      callerNameOf(call),
    )
    const { roles, notAfterWallMs } = token
    const { peerId } = this.#deps.self
    const text = encodeJoinToken({ root: peerId, secret, roles, notAfterWallMs, places })
    const sealed = seal(Buffer.from(text), Buffer.from(key, 'base64url'))
    return {
      ...this.#tokenView(token),
      sealed: Buffer.from(sealed).toString('base64'),
      mesh: shortId(this.#deps.trust.trustState?.mesh ?? ''),
      notices: [
        ...noticesOf(order.roles, places, {
          isNamed: order.addresses !== undefined,
          isForOthers: this.#deps.isForOthers,
        }),
      ],
      ...(await this.#install(places)),
    }
  }

  /** Creates a single-use join token for a network-booted machine. */
  async machineToken(machine: string, by: string): Promise<string> {
    const order = {
      roles: ['worker'] as const,
      tags: [],
      ttlMs: MACHINE_TOKEN_MS,
      uses: 1,
      machine,
    }
    const { token, secret } = await this.#desk.createToken(order, by)
    const { roles, notAfterWallMs } = token
    const { peerId } = this.#deps.self
    return encodeJoinToken({ root: peerId, secret, roles, notAfterWallMs, places: this.#places() })
  }

  async revokeToken(id: string, call: UserCall): Promise<TokenView> {
    return this.#tokenView(await this.#desk.revokeToken(id, callerNameOf(call)))
  }

  members(): MemberView[] {
    return this.#desk.members.map((member) => this.#memberView(member))
  }

  /**
   * Revokes a member. Resolves once that is durable and the member's work is being rescheduled. Throws MESH0503 or
   * MESH0505 if the revocation is in effect but could not be stored.
   */
  async revoke(
    name: string,
    order: RevokeRequest,
    call: UserCall,
    driver: Pick<SchedulerDriver, 'applyDurably' | 'scheduler'>,
  ): Promise<RevokeResponse> {
    const desk = this.#desk
    const member = desk.find(name)
    if (member.holder === this.#deps.self.peerId)
      throw new MeshError(
        'MESH0604',
        `${member.name} is the root of this mesh: it cannot be revoked`,
      )
    const { reason, sinceWallMs, rebuild } = order
    const revocation = await desk.revoke(member, { reason, sinceWallMs, by: callerNameOf(call) })
    // Do not await the journal write yet: it hangs on a full disk, which the check below reports as an error.
    const applied = driver.applyDurably({ ...revokedEvent(revocation), rebuild })
    await this.#deps.trust.checkStored(
      `${member.name} is revoked and the connected members are told`,
    )
    await applied
    const { state } = driver.scheduler
    const tokens = desk.tokensOf(member).filter(({ revokedBy }) => revokedBy !== undefined)
    return {
      member: this.#memberView(member),
      tokens: tokens.map(({ id }) => id),
      restarted: jobsRestartedByRevocation(state, member.holder),
      ...requestsTaintedBy(state, member.holder, revocation.sinceWallMs),
    }
  }

  /** Gives or takes the right to supply store paths. Throws MESH0604 if a setting of the root forbids it. */
  async setSupplyRight(name: string, { maySupply: isAllowed }: SupplyRight): Promise<SupplyRight> {
    const { trust } = this.#deps
    const member = this.#desk.find(name)
    const { holder } = member
    const submitter = { user: member.name, holder }
    const { vmPolicy, supplyPolicy } = trust.trustState ?? {}
    const supplyGrants = { allowed: [holder], denied: [] }
    if (isAllowed && !maySupply({ vmPolicy, supplyPolicy, supplyGrants }, submitter, member))
      throw new MeshError(
        'MESH0604',
        `the root's trust.no-supply, trust.vm-members or trust.vm-tags keeps ${member.name} from supplying`,
        { hints: ['take it out of that setting, and run: mesh-node reload'] },
      )
    const isAsCertified = [member.name, `${member.name}/shared`].every(
      (user) => maySupply({}, { user, holder }, member) === isAllowed,
    )
    await this.#desk.setSupplyRight(holder, isAsCertified ? undefined : isAllowed)
    await trust.checkStored(`the right of ${member.name} has changed`)
    return { maySupply: isAllowed }
  }

  /** Returns whether a member has this peer id or name; revoked members count until `mesh nodes forget` removes them. */
  has(id: string): boolean {
    const { registrar } = this.#deps.trust
    return registrar?.members.some(({ holder, name }) => holder === id || name === id) === true
  }

  /** Applies `Registrar.forget` to the members with these names. Returns false if there are none. */
  async forget(names: readonly string[]): Promise<boolean> {
    const { registrar, trustState } = this.#deps.trust
    for (const { holder, name } of registrar?.members ?? [])
      if (names.includes(name) && trustState?.revocationOf(holder) !== undefined)
        await this.#deps.secrets?.disown(name)
    return (await registrar?.forget(({ name }) => names.includes(name))) ?? false
  }

  get #desk(): Registrar {
    const { registrar } = this.#deps.trust
    if (registrar !== undefined) return registrar
    throw new MeshError('MESH0604', `${this.#deps.self.name} is not the root of a mesh`, {
      hints: ['ask at the root, or at a node that reaches it'],
    })
  }

  /** Parses the token request's addresses, such as a DNS name or forwarded port. Throws MESH0002 if one is invalid. */
  #named({ addresses = [], roles }: CreateTokenRequest): RootAddress[] | undefined {
    if (addresses.length === 0) return undefined
    const own = this.#places()
    const portOf = (at: 1 | 2): number => own.find((place) => place[at] !== 0)?.[at] ?? 0
    return addresses.map((text): RootAddress => {
      const isBare = text.includes(':') && !text.startsWith('[')
      const address = parseHostPort(text) ?? parseHostPort(isBare ? `[${text}]:0` : `${text}:0`)
      if (address === undefined || address.host === '::')
        throw new MeshError(
          'MESH0002',
          `--address ${text}: expected HOST or HOST:PORT such as root.lan:7421 or [fd00::7]:7421`,
        )
      if (isIpv6LinkLocal(address.host))
        throw new MeshError(
          'MESH0002',
          `--address ${text}: other machines cannot use a link-local address`,
        )
      const [nodes, https] = [portOf(1), portOf(2)]
      if (address.port === 0) return [address.host, nodes, https]
      return servesOthers(roles)
        ? [address.host, address.port, https]
        : [address.host, nodes, address.port]
    })
  }

  async #install(places: readonly RootAddress[]): Promise<Pick<CreateTokenResponse, 'install'>> {
    const [host, , port] = places.find(([, , https]) => https !== 0) ?? []
    if (host === undefined) return {}
    const name = host.includes(':') ? `[${host}]` : host
    const missing = (await this.#deps.missingPrograms?.()) ?? []
    return {
      install: {
        url: `https://${name}:${port}/install/`,
        pin: this.#deps.tlsKeyFingerprint(),
        ...(missing.length > 0 && { missing }),
      },
    }
  }

  /** Returns the root's addresses, the remotely reachable ones first. */
  #places(): RootAddress[] {
    const { addresses, http } = this.#deps
    const places = new Map<string, [nodes: number, https: number]>()
    const hosts = this.#deps.hosts?.() ?? []
    for (const multiaddr of addresses()) {
      const address = parseListenAddress(multiaddr.replace(/\/p2p\/.*$/, ''))
      if (address !== undefined) places.set(address.host, [address.port, 0])
    }
    const https = parseHostPort(http())
    if (https !== undefined)
      for (const host of new Set([https.host, ...hosts]))
        if (!isIpv6LinkLocal(host)) places.set(host, [places.get(host)?.[0] ?? 0, https.port])
    if (places.size === 0)
      throw new MeshError(
        'MESH0604',
        'the root has no listen address: a join token could not be used',
        {
          hints: ['start it with --listen :7421 --http :7420'],
        },
      )
    const all = [...places].map(([host, ports]): RootAddress => [host, ...ports])
    const own = externalAddressesOf(all, ([host]) => host, hosts).toSorted(
      (a, b) => rankOf(a) - rankOf(b),
    )
    const { leader, roots = [] } = this.#deps.roots?.list() ?? {}
    if (roots.length === 0) return own.slice(0, PLACES_MAX)
    return roots
      .toSorted((a, b) => Number(b.name === leader) - Number(a.name === leader))
      .flatMap((root) => root.places.slice(0, 1))
      .slice(0, TOKEN_ADDRESSES_MAX)
  }

  #tokenView(token: StoredToken): TokenView {
    const { id, roles, tags, by, atWallMs, notAfterWallMs, usesMax, useCount, uses } = token
    const state = joinTokenStateOf(token, this.#deps.wallMs())
    return {
      id,
      roles,
      tags,
      by,
      createdAt: isoOf(atWallMs),
      expiresAt: isoOf(notAfterWallMs),
      uses: { max: usesMax, count: useCount },
      usedBy: uses.map((use) => ({ name: use.name, at: isoOf(use.atWallMs) })),
      state,
      ...(state === 'usable' &&
        this.#deps.trust.restoration?.suspends(token) === true && { isSuspended: true }),
    }
  }

  #memberView(member: StoredMember): MemberView {
    const { holder, name, roles, tags, joinedAtWallMs, notAfterWallMs } = member
    const revocation = this.#deps.trust.trustState?.revocationOf(holder)
    const view: Omit<MemberView, 'canReturnUntil'> = {
      name,
      peerId: holder,
      roles,
      tags,
      joinedAt: isoOf(joinedAtWallMs),
      expiresAt: isoOf(notAfterWallMs),
    }
    if (revocation === undefined) {
      const { untilWallMs, obstacle } = this.#desk.returnOf(member)
      const canReturn = this.#deps.wallMs() <= untilWallMs
      return {
        ...view,
        canReturnUntil: canReturn ? isoOf(untilWallMs) : null,
        ...(obstacle === undefined ? {} : { notRenewed: obstacle }),
      }
    }
    const { by, reason, atWallMs, sinceWallMs } = revocation
    const revoked = { by, reason, at: isoOf(atWallMs), since: isoOf(sinceWallMs) }
    return { ...view, canReturnUntil: null, revoked }
  }
}

const isoOf = (wallMs: number): string => new Date(wallMs).toISOString()

/** Ranks IPv4 before IPv6, and loopback addresses last. */
const rankOf = ([host]: RootAddress): number =>
  (isLoopback(host) ? 4 : 0) + (isIP(host) === 6 ? 1 : 0)

/** Warns if other machines could not use the token. An explicit loopback address is taken as a forwarded port. */
function noticesOf(
  roles: readonly Role[],
  places: readonly RootAddress[],
  { isNamed, isForOthers }: { readonly isNamed: boolean } & Pick<MembersApiDeps, 'isForOthers'>,
): string[] {
  const isReached = ([host, nodes, https]: RootAddress): boolean =>
    (isNamed || !isLoopback(host)) && (servesOthers(roles) ? nodes : https) !== 0
  if (places.some(isReached)) return []
  const isStartedSo = servesOthers(roles) ? isForOthers?.nodes : isForOthers?.http
  if (isStartedSo === true)
    return [
      'only this machine reaches the root, for it has no address in a network: connect it, or name the address that others use with --address',
    ]
  return [
    'only this machine reaches the root: for others to use the token, start it with --listen :7421 --http :7420',
  ]
}
