/** Wires up a node's membership and authorization components around one shared `NodeTrustState`. */
import type { Logger } from 'pino'
import { HEARTBEAT_MS } from '../../wire/work/work-messages.ts'
import { isPeerUnavailable, type BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import type { RootList, StandbyRootCredentials } from '../../wire/trust/roots.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import type { TokenUse } from '../../wire/trust/token-use.ts'
import { TrustSyncResponse, type HelloMessage } from '../../wire/work/work-messages.ts'
import type { Config } from '../config/config.ts'
import type { LinkAuthorizer } from '../links/links.ts'
import type { LinkHandlers, PeerLink } from '../links/peer-link.ts'
import { identityDirectory } from '../process/identity.ts'
import { verifyCertificateSignature } from '../../wire/trust/certificate.ts'
import { MachineRegistry } from '../power/machine-registry.ts'
import type { DurableState } from '../state/durable-state.ts'
import { AuditLog } from './audit-log.ts'
import { SecretVault } from './secret-vault.ts'
import { admitsWithoutCertificate } from './admission.ts'
import { PeerAuthorizer, type Renewals, type PeerAuthorizerOptions } from './peer-authorizer.ts'
import { authorizePeerCall, authorizePeerRecord } from './link-rules.ts'
import { LogTickets } from './log-tickets.ts'
import { MeshSettings, type RootSettings } from './mesh-settings.ts'
import { TrustGossip } from './trust-gossip.ts'
import { isPolicy } from '../../wire/trust/trust-fact.ts'
import { CallerAuthenticator } from './caller-authenticator.ts'
import {
  permissionsOfCertificate,
  FULL_PERMISSIONS,
  type PeerPermissions,
} from './peer-permissions.ts'
import { openTrust, type NodeTrustState } from './trust.ts'
import { tokenUseReporter } from './token-use-reporter.ts'

type Bytes = Uint8Array<ArrayBuffer>

export interface MembershipServices extends AsyncDisposable {
  readonly trust: NodeTrustState
  readonly peerAuthorizer: PeerAuthorizer
  readonly authenticator: CallerAuthenticator
  readonly tickets: LogTickets
  readonly linkAuthorizer: LinkAuthorizer
  /** The secret vault. Set only on the root, like `machines` and `settings`. */
  readonly secrets: SecretVault | undefined
  readonly machines: MachineRegistry | undefined
  readonly settings: MeshSettings | undefined
  readonly audit: AuditLog
  /** Restrictions that need an operator's attention. They do not make the node unready. */
  warnings(): string[]
  own(): PeerPermissions
  /** Heartbeat: syncs revocations and policies with the parents, and renews the certificate at the root if due. */
  beat(certify: (certificate: Bytes) => Promise<Bytes>): void
}

export async function openMembershipServices(
  deps: {
    readonly clock: Clock
    readonly random: Random
    readonly log: Logger
    readonly tasks: BackgroundTasks
    readonly signer: Signer
    readonly state: DurableState
    readonly certify: Renewals['certify']
    readonly reportTokenUse: (use: TokenUse) => void
    /** The root cluster; set only on the leader of several roots. */
    readonly roots?:
      | {
          readonly standby: StandbyRootCredentials
          list(): RootList
          settings(): readonly RootSettings[]
        }
      | undefined
  },
  config: Config,
  options: {
    readonly audit: string
    readonly program: string
    /** Identifies this process run in handshakes. */
    readonly start: PeerAuthorizerOptions['start']
  },
): Promise<MembershipServices> {
  const { clock, random, log, signer, state, roots } = deps
  const { name, data, parents } = config
  const audit = new AuditLog({ clock, log }, { directory: options.audit })
  const trust = await openTrust(
    { ...deps, audit },
    {
      identity: identityDirectory(data),
      name,
      hasParents: parents.length > 0,
      certificateMs: config.trust.certificateMs,
    },
  )
  const { trustState, registrar } = trust
  const secrets = registrar && new SecretVault({ clock }, state.documents('secrets'))
  const machines = registrar && new MachineRegistry({ clock, random }, state.documents('machines'))
  const settings =
    trustState &&
    registrar &&
    new MeshSettings(
      {
        log,
        audit,
        trustState,
        registrar,
        document: state.documents('settings'),
        roots: roots && (() => roots.settings()),
      },
      data,
    )
  await settings?.start(config, { isRestored: trust.restoration?.lost !== undefined })
  const unapplied = (error: unknown): void =>
    log.warn({ err: error }, 'the settings of the mesh were not stored')
  trust.onFacts((facts) => {
    if (facts.some(({ fact }) => isPolicy(fact))) settings?.update().catch(unapplied)
  })
  const own = (): PeerPermissions =>
    trust.certificate === undefined ? FULL_PERMISSIONS : permissionsOfCertificate(trust.certificate)
  const hasJoined = trust.membership !== undefined
  const peerAuthorizer = new PeerAuthorizer(
    {
      clock,
      log,
      trustState,
      certificate: () => trust.certificateBytes,
      take: (facts) => trust.take(facts),
      onPresent: (permissions) => trust.notePresence(permissions),
      renewals: {
        proof: () => trust.renewalProof(),
        adopt: (issued) => trust.adopt(issued),
        certify: deps.certify,
      },
      admits: (peer) => admitsWithoutCertificate(config, peer, { hasJoined }),
      roots: roots && (() => roots.list()),
      join:
        registrar &&
        (async (request, holder) => {
          const isKnown = registrar.members.some((member) => member.holder === holder)
          const { joined, isNew, token } = await registrar.join(request, holder)
          const says = verifyCertificateSignature(joined.certificate)
          // The name may have been another member's. A machine that boots from the network has a new key each time.
          if (!isKnown && token.machine === undefined) await secrets?.disown(says.name)
          if (isNew) await audit.add({ by: says.name, did: 'join', to: token.id, note: holder })
          if (token.isStandby !== true) return joined
          if (roots !== undefined) return { ...joined, standby: roots.standby }
          throw new MeshError(
            'MESH0111',
            'the token is for another root, and this mesh no longer uses etcd',
          )
        }),
    },
    { program: options.program, name, peerId: signer.peerId, start: options.start },
  )
  const standing = (peerId: string): PeerPermissions => {
    const found = peerAuthorizer.standingOf(peerId)
    if (found !== undefined) return found
    throw new MeshError('MESH0123', `${peerId} does not belong to this mesh any more`)
  }
  const neighbours =
    trustState && new TrustGossip({ clock, log, trustState, take: (facts) => trust.take(facts) })
  trust.onFacts((facts) => neighbours?.tell(facts.map(({ bytes }) => bytes)))

  const check = ({ record }: HelloMessage): PeerPermissions =>
    authorizePeerRecord(record, {
      trustState,
      by: standing(record.peerId),
      nowWallMs: clock.wallMs(),
    })
  const guard = (handlers: LinkHandlers, link: PeerLink): LinkHandlers => ({
    ...handlers,
    onCall(call, how) {
      authorizePeerCall(call, standing(link.peerId), link.remote.record.name)
      if (call.method !== 'trust') return handlers.onCall(call, how)
      const answer = neighbours?.answer(call) ?? Promise.resolve({ known: call.known, facts: [] })
      return answer.then((trusted) => encodeObject(TrustSyncResponse, trusted))
    },
  })
  const known = {
    clock,
    signer,
    trustState,
    certificate: () => trust.certificateBytes,
    standingOf: (peerId: string) => peerAuthorizer.standingOf(peerId),
  }
  return {
    trust,
    peerAuthorizer,
    authenticator: new CallerAuthenticator({
      ...known,
      random,
      name,
      own,
      onPresent: (member) => trust.notePresence(member),
      onTokenUse: tokenUseReporter(clock, deps.reportTokenUse),
    }),
    tickets: new LogTickets(known),
    linkAuthorizer: {
      checkParent(remote) {
        const { roles } = check(remote)
        if (hasPermission(roles, 'lead')) return
        throw new MeshError(
          'MESH0123',
          `${remote.record.name} may not give work to others: its roles are ${roles.join(', ')}`,
          { hints: ['a node between the root and workers needs the role relay'] },
        )
      },
      checkChild: (remote) => void check(remote),
      guard,
      onLink(link, how) {
        neighbours?.add(link, how)
      },
    },
    secrets,
    machines,
    settings,
    audit,
    warnings: () => [
      ...(trust.restoration?.problems() ?? []),
      ...(settings?.problems() ?? []),
      ...peerAuthorizer.outdated.problems(),
    ],
    own,
    beat(certify) {
      neighbours?.beat()
      if (settings !== undefined) deps.tasks.run('mesh-settings', () => settings.beat())
      deps.tasks.run('certificate-renewal', () => trust.beat(certify), {
        backoff: { firstMs: HEARTBEAT_MS, maxMs: HEARTBEAT_MS },
        isExpected: isPeerUnavailable,
      })
    },
    async [Symbol.asyncDispose]() {
      await audit[Symbol.asyncDispose]()
      await trust[Symbol.asyncDispose]()
    },
  }
}
