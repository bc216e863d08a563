/** Opens this node's coordinator: its own scheduler and, if it has parents, the uplink to them. */
import { join } from 'node:path'
import type { Logger } from 'pino'
import { MeshError } from '../../base/errors.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { Handshake } from '../../wire/trust/handshake.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import type { Config } from '../config/config.ts'
import type { Host } from '../links/libp2p-host.ts'
import { Links, PROTOCOLS, type LinkAuthorizer } from '../links/links.ts'
import type { PeerLink } from '../links/peer-link.ts'
import { isListening, probeHandshake } from '../links/probe.ts'
import { identityDirectory } from '../process/identity.ts'
import { openCachesApi, type CachesApi } from './caches/caches-api.ts'
import type { Coordinator } from './calls/coordinator.ts'
import { followRevocations } from './driver/follow-revocations.ts'
import { openLocalCoordinator, type LocalCoordinator } from './local-coordinator.ts'
import type { LocalCoordinatorDeps } from './wiring/coordinator-deps.ts'
import { TraceExport } from './driver/trace-export.ts'
import {
  rootsApiOf,
  RootListBroadcaster,
  singleRootCluster,
  type RootCluster,
} from './fleet/roots.ts'
import { openTreeCoordinator } from './tree-coordinator.ts'
import { RootFinder } from './uplink/root-finder.ts'

const PROBE_MS = 3_000

export interface OpenCoordinatorDeps extends Omit<
  LocalCoordinatorDeps,
  | 'onWork'
  | 'traces'
  | 'hasParents'
  | 'takesChildren'
  | 'auditShare'
  | 'shares'
  | 'caches'
  | 'registries'
  | 'rootsApi'
> {
  readonly log: Logger
  readonly host: Host
  readonly seed: Uint8Array
  /** The group of replicated roots; set only at the leader of a mesh with several roots. */
  readonly roots: RootCluster | undefined
  /** Called on connecting to a parent, since the coordinator may have changed. */
  readonly onParent: () => void
  readonly version: string
  readonly boot: string
  readonly signal: AbortSignal
}

export interface OpenedCoordinator {
  /** The coordinator for requests from this node and its descendants. */
  readonly coordinator: Coordinator
  /** This node's own scheduler; identical to `coordinator` if the node has no parents. */
  readonly local: LocalCoordinator
  readonly links: Links
  readonly traces: TraceExport | undefined
  readonly broadcaster: RootListBroadcaster | undefined
  /** Locates the current leader among the roots; set only if the node has parents. */
  readonly finder?: Pick<RootFinder, 'knowsSeveralRoots'>
  /** The API of named caches; undefined except at the root. */
  readonly cachesApi: CachesApi | undefined
}

/** Opens the coordinator and registers its cleanup on `stack`. Throws MESH0105, MESH0106 and MESH0109. */
export async function openCoordinator(
  deps: OpenCoordinatorDeps,
  config: Config,
  stack: AsyncDisposableStack,
): Promise<OpenedCoordinator> {
  const { clock, log, host, members, self, version, boot } = deps
  const { trust, authenticator, settings } = members
  const meshWide = settings?.config ?? config
  const traces =
    config.otlp === undefined
      ? undefined
      : stack.use(new TraceExport({ clock, log, name: config.name, version }, config.otlp))
  const recordOf = (peerId: string): PeerRecord | undefined => local.descendantRpc.recordOf(peerId)
  const cachesApi =
    trust.registrar &&
    stack.use(
      await openCachesApi(
        {
          ...deps,
          log: log.child({ component: 'caches' }),
          trust,
          authenticator,
          recordOf,
          hasBucket: (peerId) => local.bucket.isAt(peerId),
          isLeaving: (peerId) => local.shutdownTracker.isLeaving(peerId),
          documents: deps.state.documents,
        },
        { data: config.data, settings: meshWide.trust },
      ),
    )
  const local: LocalCoordinator = await openLocalCoordinator(
    {
      httpUrl: config.httpUrl,
      ...deps,
      traces,
      rootsApi: rootsApiOf(deps.roots ?? singleRootCluster(self, version), {
        members,
        beforeMove: async () => broadcaster?.flush(),
        onResumed: async () => cachesApi?.tokens.resume(),
      }),
      caches() {
        if (cachesApi !== undefined) return cachesApi
        throw new MeshError('MESH0120', 'caches are managed by the root, which is unreachable')
      },
      onWork: (peer, jobCount) => host.worked(peer, jobCount),
      hasParents: config.parents.length > 0,
      takesChildren: config.listen.length > 0,
      auditShare: meshWide.auditShare,
      shares: config.shares,
      registries: meshWide.registries,
    },
    { mesh: version, protocols: PROTOCOLS, boot },
  )
  settings?.onChange(async (next) => {
    local.pulls.reload(next.registries)
    deps.localWorker.changed()
    await cachesApi?.reload(next.trust)
  })
  stack.use(followRevocations(trust, local.driver))
  const broadcaster = deps.roots && new RootListBroadcaster(clock, deps.roots)
  const onLink: LinkAuthorizer['onLink'] = (link, how) => {
    members.linkAuthorizer.onLink(link, how)
    broadcaster?.add(link)
  }
  const links = new Links(
    { clock, log, host, linkAuthorizer: { ...members.linkAuthorizer, onLink } },
    { mesh: version, boot, record: self, epoch: () => local.epoch },
  )
  if (config.parents.length === 0)
    return { coordinator: stack.use(local), local, links, traces, broadcaster, cachesApi }
  const finder = stack.use(openFinder(deps, config))
  const coordinator = await openTreeCoordinator(
    {
      ...deps,
      local,
      finder,
      async connect(parent, handlers, signal) {
        const address = finder.addressFor(parent)
        // Fall back to addresses learned since startup. The configured parents are dialed separately.
        const others = trust
          .otherAddressesOf(address)
          .filter((other) => !config.parents.includes(other))
        const dial = (): Promise<PeerLink> => links.dial(address, handlers, signal, others)
        const certificate = trust.certificateBytes
        const link = await dial().catch((error: unknown) => {
          // A handshake that renews an expired certificate opens no connection.
          if (trust.certificateBytes === certificate) throw error
          return dial()
        })
        trust
          .learnAddresses(link.remote.record)
          .catch((error: unknown) => log.warn({ err: error }, 'addresses not kept'))
        return link
      },
      peerAt: (address) =>
        probeHandshake({ clock, log }, address, { seed: deps.seed, limitMs: PROBE_MS }).then(
          ({ peerId }) => peerId,
          () => undefined,
        ),
      authenticator,
      may: (operation) => hasPermission(members.own().roles, operation),
    },
    { directory: join(config.data, 'outbox'), addresses: config.parents },
  )
  return {
    coordinator: stack.use(coordinator),
    local,
    finder,
    links,
    traces,
    broadcaster,
    cachesApi,
  }
}

function openFinder(
  { clock, log, tasks, host, members, seed }: OpenCoordinatorDeps,
  { data }: Config,
): RootFinder {
  const termAt = async (address: string, root: string): Promise<number | undefined> => {
    const greet = (peerId: string): Handshake | undefined =>
      peerId === root ? members.peerAuthorizer.greet() : undefined
    const { answer } = await probeHandshake({ clock, log }, address, {
      seed,
      limitMs: PROBE_MS,
      greet,
    })
    return answer?.type === 'welcome' ? answer.roots?.term : undefined
  }
  return new RootFinder(
    {
      clock,
      log: log.child({ component: 'uplink' }),
      tasks,
      isListening,
      termAt,
      cut: (peerId) => host.cut(peerId),
    },
    identityDirectory(data),
  )
}
