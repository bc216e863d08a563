/**
 * Authorizes connections during the handshake. Members are admitted by certificate; other peers only if the operator
 * allows them or they are this user's local processes. A member whose certificate has expired is never admitted: the
 * handshake can only give it a new certificate, with which it dials again.
 */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf, type ErrorCode } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { addressPrefixOf } from '../../base/address-prefix.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'
import { formatDuration } from '../../base/units.ts'
import { readCertificate } from '../../wire/trust/certificate.ts'
import type { RootList } from '../../wire/trust/roots.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import {
  refusalError,
  CLOCK_SKEW_MS_MAX,
  HANDSHAKE_CA_ROTATIONS_MAX,
  type Handshake,
  type HandshakeResponse,
  type JoinResponse,
  type JoinRequest,
  type HandshakeIdentity,
  type IssuedCertificate,
} from '../../wire/trust/handshake.ts'
import type { HandshakeHandler, RemoteEnd } from '../links/handshake-encrypter.ts'
import {
  permissionsOfCertificate,
  FULL_PERMISSIONS,
  type PeerPermissions,
} from './peer-permissions.ts'
import { checkProtocol, PROTOCOL_VERSIONS } from '../../wire/trust/protocol-version.ts'
import { OutdatedPeers } from './outdated-peers.ts'

const PEERS_MAX = 16_384
/** Rate limit for logging refusals, per address. */
const REFUSALS = { perSecond: 0.1, burst: 100 }
/** Rate limit for the renewals that one expired member makes this node request from the root. */
const RENEWALS = { perSecond: 0.5, burst: 16 }
const RENEWAL_MS_MAX = 5_000
/** Errors whose details are sent to the refused peer. Any other refusal reveals no reason. */
const TOLD: ReadonlySet<ErrorCode> = new Set([
  'MESH0111',
  'MESH0113',
  'MESH0114',
  'MESH0115',
  'MESH0120',
  'MESH0121',
  'MESH0122',
  'MESH0211',
  'MESH0503',
])

export interface RenewalRequest {
  readonly holder: string
  readonly certificate: Uint8Array<ArrayBuffer>
  /** The holder's signed request, if the certificate has expired. */
  readonly renewal?: Uint8Array<ArrayBuffer> | undefined
}

export interface Renewals {
  /** Returns a signed request for a new certificate if this node's has expired. */
  readonly proof: () => Uint8Array<ArrayBuffer> | undefined
  /** Verifies a new certificate for this node, and switches to it. */
  readonly adopt: (issued: IssuedCertificate) => Promise<void>
  /** Asks the root to renew a certificate. */
  readonly certify: (
    request: RenewalRequest,
    signal: AbortSignal,
  ) => Promise<Uint8Array<ArrayBuffer>>
}

export interface PeerAuthorizerDeps {
  readonly clock: Clock
  readonly log: Logger
  /** The mesh's CA keys, revocations and policies; undefined if the node belongs to no mesh. */
  readonly trustState: TrustState | undefined
  readonly certificate: () => Uint8Array<ArrayBuffer> | undefined
  /** Absent if the node takes no part in renewing expired certificates. */
  readonly renewals?: Renewals
  /** Called for each peer that is admitted, and so has proved its key. */
  readonly onPresent?: (permissions: PeerPermissions) => void
  /** Applies statements signed by the CA. */
  readonly take: (facts: readonly Uint8Array<ArrayBuffer>[]) => Promise<void>
  /** Whether this peer is admitted without a certificate. */
  readonly admits: (peer: RemoteEnd) => boolean | Promise<boolean>
  /** Returns the list of roots. Set only on the leader of several roots. */
  readonly roots?: (() => RootList) | undefined
  /** Issues a certificate in exchange for a join token's secret. Set only on the root. */
  readonly join?: ((request: JoinRequest, holder: string) => Promise<JoinResponse>) | undefined
}

export interface PeerAuthorizerOptions {
  readonly program: string
  readonly name: string
  readonly peerId: string
  readonly start: NonNullable<HandshakeIdentity['start']>
}

/** A node that dials this one and belongs to its mesh. */
export interface ConnectingMember {
  readonly peerId: string
  readonly name: string
  readonly start: NonNullable<HandshakeIdentity['start']>
  readonly address: string
}

export class PeerAuthorizer implements HandshakeHandler {
  readonly outdated: OutdatedPeers
  readonly #deps: PeerAuthorizerDeps
  readonly #options: PeerAuthorizerOptions
  readonly #standings = new BoundedMap<string, PeerPermissions>(PEERS_MAX)
  readonly #refusals = new TokenBuckets(REFUSALS)
  readonly #renewalRates = new TokenBuckets(RENEWALS)
  /** Why members that were connected earlier are refused now, by peer id. */
  readonly #refused = new BoundedMap<string, string>(PEERS_MAX)
  #checkArrival: (arrival: ConnectingMember) => void = () => undefined

  constructor(deps: PeerAuthorizerDeps, options: PeerAuthorizerOptions) {
    this.#deps = deps
    this.#options = options
    this.outdated = new OutdatedPeers(deps.clock)
  }

  /** Registers a check for connecting members, which throws to reject one. */
  onArrival(check: (arrival: ConnectingMember) => void): void {
    this.#checkArrival = check
  }

  /** Returns the permissions of a currently or formerly connected peer, or undefined if it is revoked. */
  standingOf(peerId: string): PeerPermissions | undefined {
    return this.#deps.trustState?.revocationOf(peerId) === undefined
      ? this.#standings.get(peerId)
      : undefined
  }

  /** Returns why a known peer's last reconnect was refused, or undefined if it was accepted. */
  refusalOf(peerId: string): string | undefined {
    return this.#refused.get(peerId)
  }

  /** Returns whether a peer may stay connected. If its certificate has expired, it must redial with the renewed one. */
  isWelcome(peerId: string): boolean {
    const { trustState, clock } = this.#deps
    const permissions = this.standingOf(peerId)
    if (permissions?.certificate === undefined || trustState === undefined)
      return permissions !== undefined
    return clock.wallMs() <= trustState.endOf(permissions.certificate)
  }

  greet(): Handshake {
    const renewal = this.#deps.renewals?.proof()
    return { v: 1, ...this.#self(), ...(renewal && { renewal }) }
  }

  /** With `isProbe`, the peer expects a refusal, which is then not logged. */
  async answer(
    greeting: Handshake,
    from: RemoteEnd,
    { isProbe = false } = {},
  ): Promise<HandshakeResponse> {
    const { clock, log, join, roots } = this.#deps
    try {
      if (greeting.join !== undefined) {
        if (join === undefined)
          throw new MeshError('MESH0123', 'this node is not the root: it gives no certificates')
        return { type: 'joined', joined: await join(greeting.join, from.peerId) }
      }
      const renewed = greeting.renewal && (await this.#renew(greeting, from))
      if (renewed !== undefined) return { type: 'renewed', renewed }
      const permissions = await this.#judge(greeting, from)
      const { start } = greeting
      const name = permissions.certificate?.name ?? from.peerId
      if (start !== undefined) this.#checkArrival({ ...from, name, start })
      this.#keep(from.peerId, permissions)
      return { type: 'welcome', ...this.#self(), ...(roots && { roots: roots() }) }
    } catch (error) {
      const { peerId: peer, address } = from
      const host = /^\/ip[46]\/([^/]+)/.exec(address)?.[1] ?? address
      if (!isProbe && this.#refusals.take(addressPrefixOf(host), clock.nowMs()) === 0)
        log.info({ peer, address, reason: messageOf(error) }, 'peer refused')
      if (this.#standings.has(peer)) this.#refused.setNewest(peer, messageOf(error))
      return refusalOf(error)
    }
  }

  async heard(answer: HandshakeResponse, from: RemoteEnd): Promise<void> {
    switch (answer.type) {
      case 'refused':
        throw refusalError(answer, from.address, {
          message: `the node there does not admit this one, ${this.#options.peerId}`,
          hints: ['join its mesh: mesh token create there, mesh-node join TOKEN here'],
        })
      case 'joined':
        throw new MeshError('MESH0210', `${from.peerId} sent an unexpected response`)
      case 'renewed':
        // An unrequested certificate could be an earlier one with other roles.
        if (this.#deps.renewals?.proof() !== undefined)
          await this.#deps.renewals.adopt(answer.renewed)
        throw new MeshError(
          'MESH0120',
          `${from.address}: this node has renewed its expired certificate, and dials again`,
        )
      case 'welcome':
        this.#keep(from.peerId, await this.#judge(answer, from))
    }
  }

  /** Gets the peer a new certificate from the root. Returns undefined if the peer shows none of this mesh. */
  async #renew(
    { certificate, renewal, wallMs }: Handshake,
    { peerId: holder }: RemoteEnd,
  ): Promise<IssuedCertificate | undefined> {
    const { clock, trustState, renewals } = this.#deps
    if (!renewals || !certificate || readCertificate(certificate).mesh !== trustState?.mesh)
      return undefined
    const { name } = trustState.verifyExpired(certificate, holder)
    this.#checkClock(name, wallMs)
    const postponed = (why: string): MeshError =>
      new MeshError(
        'MESH0120',
        `the expired certificate of ${name} cannot be renewed yet: ${why}`,
        {
          hints: [`if that lasts, run mesh status on ${this.#options.name}`],
        },
      )
    if (this.#renewalRates.take(holder, clock.nowMs()) > 0) throw postponed('it asks too often')
    using limit = deadline(clock, RENEWAL_MS_MAX, () => new Error('the root does not answer'))
    try {
      return {
        certificate: await renewals.certify({ holder, certificate, renewal }, limit.signal),
        successions: [...trustState.successions],
      }
    } catch (error) {
      if (hasCode(error, 'MESH0113', 'MESH0114', 'MESH0122', 'MESH0210')) throw error
      throw postponed(messageOf(error))
    }
  }

  #self(): HandshakeIdentity {
    const certificate = this.#deps.certificate()
    return {
      versions: PROTOCOL_VERSIONS,
      program: this.#options.program,
      wallMs: this.#deps.clock.wallMs(),
      start: this.#options.start,
      ...(certificate === undefined ? {} : { certificate }),
      successions: (this.#deps.trustState?.successions ?? []).slice(-HANDSHAKE_CA_ROTATIONS_MAX),
    }
  }

  #keep(peerId: string, permissions: PeerPermissions): void {
    this.#standings.setNewest(peerId, permissions)
    this.#refused.delete(peerId)
    this.#deps.onPresent?.(permissions)
  }

  async #judge(who: HandshakeIdentity, from: RemoteEnd): Promise<PeerPermissions> {
    const trustState = this.#deps.trustState
    if (who.successions.length > 0) await this.#deps.take(who.successions)
    const permissions =
      trustState === undefined || who.certificate === undefined
        ? await this.#withoutCertificate(trustState, from)
        : await this.#withCertificate(trustState, who.certificate, who, from)
    this.#checkVersions(who, permissions, from)
    return permissions
  }

  async #withoutCertificate(
    trustState: TrustState | undefined,
    from: RemoteEnd,
  ): Promise<PeerPermissions> {
    const isRevoked = trustState?.revocationOf(from.peerId) !== undefined
    if (!isRevoked && (await this.#deps.admits(from))) return FULL_PERMISSIONS
    throw new MeshError(
      'MESH0123',
      trustState === undefined
        ? `this node has joined no mesh, and does not admit ${from.peerId}: name it, as in --parent ADDRESS/p2p/PEERID`
        : `this node does not admit ${from.peerId}: it shows no certificate of this mesh`,
    )
  }

  /** Validates a certificate against the peer's clock, then checks that clock for skew. */
  async #withCertificate(
    trustState: TrustState,
    bytes: Uint8Array,
    { wallMs }: HandshakeIdentity,
    from: RemoteEnd,
  ): Promise<PeerPermissions> {
    let permissions: PeerPermissions
    try {
      permissions = permissionsOfCertificate(trustState.admit(bytes, from.peerId, wallMs))
    } catch (error) {
      // Admit a member of another mesh if this node's operator has allowed it.
      if (
        error instanceof MeshError &&
        error.code === 'MESH0112' &&
        (await this.#deps.admits(from))
      )
        return FULL_PERMISSIONS
      throw error
    }
    this.#checkClock(permissions.certificate?.name ?? from.peerId, wallMs)
    return permissions
  }

  #checkClock(name: string, wallMs: number): void {
    const aheadMs = wallMs - this.#deps.clock.wallMs()
    if (Math.abs(aheadMs) > CLOCK_SKEW_MS_MAX) {
      throw new MeshError(
        'MESH0122',
        `the clock of ${name} is ${formatDuration(Math.abs(aheadMs))} ${aheadMs > 0 ? 'ahead of' : 'behind'} that of ${this.#options.name}; certificates allow for ${formatDuration(CLOCK_SKEW_MS_MAX)}`,
        { hints: ['set the clock that is wrong: timedatectl set-ntp true'] },
      )
    }
  }

  #checkVersions(
    { versions, program }: HandshakeIdentity,
    { certificate }: PeerPermissions,
    { peerId }: RemoteEnd,
  ): void {
    try {
      checkProtocol({ name: certificate?.name ?? peerId, program, versions }, this.#options)
    } catch (error) {
      this.outdated.add(peerId, messageOf(error))
      throw error
    }
    this.outdated.delete(peerId)
  }
}

function refusalOf(error: unknown): HandshakeResponse {
  if (!(error instanceof MeshError) || !TOLD.has(error.code))
    return { type: 'refused', code: 'MESH0123', message: '', hints: [] }
  const { code, message, hints } = error
  return { type: 'refused', code, message: message.slice(0, 2048), hints: hints.slice(0, 4) }
}
