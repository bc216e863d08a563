/**
 * Opens a node's components in stages: identity, storage and network, blobs, worker, and listeners. Each stage receives
 * the components of the earlier stages.
 */
import { hostname, tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../base/background-tasks.ts'
import type { Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { memoizeLast } from '../base/memoize-last.ts'
import { randomId, type Random } from '../base/random.ts'
import { openExecutor } from '../worker/executor/open-executor.ts'
import type { Executor } from '../worker/executor/executor.ts'
import { openFileWorkers, type FileWorkers } from '../files/threads/file-workers.ts'
import { openFsBlobStore, type FsBlobStore } from '../store/fs-blob-store.ts'
import { casRoutes } from '../store/http-routes.ts'
import type { PeerRecord } from '../wire/trust/peer-record.ts'
import type { Signer } from '../wire/core/signature.ts'
import { NODE_LOCATION_CHARS_MAX } from '../wire/trust/handshake.ts'
import { hasPermission } from '../wire/trust/roles.ts'
import type { HolderIndex } from './blobs/blob-index-client.ts'
import { openDataPlane, type DataPlane } from './blobs/data-plane.ts'
import { openBlobServices, type BlobServices } from './blobs/open-blobs.ts'
import { isLocalConnection } from './trust/local-peer.ts'
import type { OpenBucket } from './bucket/open-bucket.ts'
import { openCacheIndex, type CacheIndex } from './caches/cache-index.ts'
import { CacheCatalogPoller } from './caches/cache-catalog-poller.ts'
import type { Config } from './config/config.ts'
import { parseListenAddress } from './config/config-values.ts'
import { resolveListenAddresses } from './config/listen-addresses.ts'
import { openListeners, type HttpListeners } from './api/open-listeners.ts'
import { openLibp2pHost, type Host } from './links/libp2p-host.ts'
import { externalAddressesOf, cachedReachableHosts } from './links/own-hosts.ts'
import { nixObjectLocator } from './coordinator/calls/query-objects.ts'
import { secretsFetcher } from './coordinator/calls/query-secrets.ts'
import type { RootCluster } from './coordinator/fleet/roots.ts'
import { CoordinatorProxy } from './coordinator/calls/coordinator-proxy.ts'
import { openNixCache, type NixCache } from './api/nix-cache.ts'
import {
  narinfoSigningKeys,
  readNixKey,
  type NarinfoSigningKeys,
} from '../gateway/nix/cache-key.ts'
import type { NixObjects } from '../gateway/nix/nix-objects.ts'
import { builtInKeysOf, UpstreamCacheClient } from '../nix/caches/upstreams.ts'
import { MeshExecutables } from './api/web/mesh-executables.ts'
import { PowerController } from './power/power-controller.ts'
import { identityDirectory, openIdentity } from './process/identity.ts'
import { openNodeDirectory, type NodeDirectory } from './process/node-directory.ts'
import { releaseSpareSpace } from './process/spare-space.ts'
import { packageVersion } from '../io/package-version.ts'
import type { DurableState } from './state/durable-state.ts'
import { openMembershipServices, type MembershipServices } from './trust/open-members.ts'
import { DuplicateRootDetector } from './trust/duplicate-root.ts'
import { startInitialProbe, type InitialProbe } from './machine/machine.ts'
import { openNodeWorker, type NodeWorker } from './machine/node-worker.ts'
import { LocalWorkerLink } from './machine/local-worker-link.ts'
import { StoreSpaceMonitor } from './machine/store-space-monitor.ts'
import { EndpointLinks } from './caches/endpoint-links.ts'
import { binaryCacheBlobSources } from './api/object-sources.ts'
import { encodeCall } from '../wire/routes/route-call.ts'
import type { LendingPolicy } from '../worker/lending/lending-policy.ts'

/** Search path for power control programs. */
const PROGRAMS = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin'
/** Maximum number of addresses in a peer record. */
const ADDRESSES_TOLD_MAX = 16
/** Maximum size of a build log that a worker uploads to a store node. */
const COPIED_LOG_BYTES_MAX = 64 * 1024 * 1024
const CONNECTIONS_MAX = 4_000
/** Time budget multiplier for relays and cache nodes, which carry traffic on behalf of others. */
const RELAY_WEIGHT = 8
/** How long `mesh gc` leaves the new blobs of a mirror. Short, since a mirror can fill up within minutes. */
const MIRROR_RECENT_MS = 2 * 60_000

/** Dependencies shared by all startup stages. */
export interface StartupContext {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly lendingPolicy?: LendingPolicy | undefined
  readonly wrapHolderIndex?: ((index: HolderIndex) => HolderIndex) | undefined
  readonly config: Config
  readonly state: DurableState
  /** The root cluster; set only on the leader of several roots. */
  readonly roots: RootCluster | undefined
  /** Closes all components in reverse order. */
  readonly stack: AsyncDisposableStack
}

export interface NodeComponents extends Self, Base, BlobServices, Work {
  readonly nixObjects: NixObjects
  readonly nixKeys: NarinfoSigningKeys
  readonly programs: MeshExecutables
  readonly listeners: HttpListeners
  readonly record: () => PeerRecord
}

export async function openNodeComponents(startup: StartupContext): Promise<NodeComponents> {
  const { config, stack } = startup
  const directory = stack.use(
    await openNodeDirectory({
      path: config.data,
      temporary: tmpdir(),
      onTaken: () => releaseSpareSpace(config.data, startup.log),
    }),
  )
  const opening = config.roles.includes('worker') ? beginMachine(startup) : undefined
  // Open both in parallel: in a new data directory, each waits for a dozen fsyncs.
  const [self, stores] = await allEnded([openSelf(startup, directory), openStores(startup)])
  const base = await openBase(startup, self, stores)
  const { plane: peers, coordinatorProxy: index } = self
  const isKeeper = (peerId: string): boolean =>
    self.catalog.current?.nodes.get(peerId)?.isKeeper === true
  const onRoute = (peer: string, isBlocked: boolean): void =>
    void self.coordinatorProxy.order(
      ...encodeCall('POST /api/detours', { body: { node: self.signer.peerId, peer, isBlocked } }),
    )
  const blobs = await openBlobServices(
    {
      ...startup,
      ...base,
      peers,
      index: startup.wrapHolderIndex?.(index) ?? index,
      isKeeper,
      onRoute,
      self: () => record(),
    },
    config,
    stack,
  )
  const work = await openWork(startup, self, base, { ...blobs, machine: opening })
  const isEndpoint = config.endpoint !== undefined
  const endpointLinks = new EndpointLinks(startup.clock, { isEndpoint })
  const { urls, keys, isStrict } = config.upstreams
  const { nixSecretKeyFile: keyFile } = config
  const nixKey = keyFile === undefined ? undefined : await readNixKey(keyFile)
  const nixKeys = narinfoSigningKeys(config.name, self, nixKey)
  const log = startup.log.child({ component: 'nix' })
  const nixCache = stack.use(
    openNixCache(
      {
        clock: startup.clock,
        log,
        tasks: startup.tasks,
        workers: base.workers,
        signal: base.signal,
        keys: nixKeys,
        chunks: blobs.chunks,
        index: base.objects,
        isRoot: config.parents.length === 0,
        revokedSince: (peerId) => self.members.trust.trustState?.revocationOf(peerId)?.sinceWallMs,
        store: base.store,
        upstreams: stack.use(
          new UpstreamCacheClient(
            { clock: startup.clock, log },
            { urls, keys: [...keys, ...builtInKeysOf(urls)] },
          ),
        ),
        isStrict,
        ask: nixObjectLocator((path, body) => self.coordinatorProxy.ask(path, body)),
        ...binaryCacheBlobSources(
          { store: base.store, blobs: blobs.blobs, endpointLinks },
          { isEndpoint },
        ),
      },
      config.data,
    ),
  )
  const nixObjects = nixCache.objects
  const programs = new MeshExecutables({ data: config.data, version: packageVersion() })
  const listeners = stack.use(
    await openPorts(startup, self, base, blobs, { nixCache, programs, endpointLinks }),
  )
  const record: () => PeerRecord = openRecord(startup, self, base, listeners)
  self.power.useProvisioner(async () => {
    // Loaded lazily, since few nodes serve network boot.
    const { Provisioner } = await import('./power/boot/provisioner.ts')
    return new Provisioner(
      {
        clock: startup.clock,
        log: startup.log.child({ component: 'boot' }),
        store: base.store,
        obtain: (entry, signal) => blobs.blobs.obtain([entry], { peers: [], signal }),
        program: async (machine) => (await programs.find(machine)).path,
      },
      { directory: config.data, serve: config.boot },
    )
  })
  return {
    ...self,
    ...base,
    ...blobs,
    ...work,
    nixObjects,
    nixKeys,
    programs,
    listeners,
    record,
  }
}

interface Self {
  readonly version: string
  /** Random ID of this process run. */
  readonly boot: string
  /** The data directory, locked exclusively by this process. */
  readonly directory: NodeDirectory
  /** Seed of the node's private key. */
  readonly seed: Uint8Array
  readonly signer: Signer
  readonly members: MembershipServices
  /** Detects running copies of this root. Set only on a single root. */
  readonly rootCopies: DuplicateRootDetector | undefined
  /** Late-bound handle to the coordinator, which is opened last. */
  readonly coordinatorProxy: CoordinatorProxy
  readonly power: PowerController
  readonly plane: DataPlane
  readonly catalog: CacheCatalogPoller
}

async function openSelf(
  { clock, random, log, tasks, config, stack, state, roots }: StartupContext,
  directory: NodeDirectory,
): Promise<Self> {
  const version = packageVersion()
  const { seed, signer, peerId } = await openIdentity({ random }, { directory: config.data })
  const boot = randomId(random, 'b', 16)
  const members = stack.use(
    await openMembershipServices(
      {
        clock,
        random,
        log: log.child({ component: 'members' }),
        tasks,
        signer,
        state,
        roots,
        certify: (request, signal) => coordinatorProxy.certify(request, signal),
        reportTokenUse: (body) =>
          void coordinatorProxy.order(...encodeCall('POST /api/token-uses', { body })),
      },
      config,
      {
        audit: join(config.data, 'audit'),
        program: version,
        start: {
          id: boot,
          place: `${hostname()}:${config.data}`.slice(0, NODE_LOCATION_CHARS_MAX),
        },
      },
    ),
  )
  // With several roots, the election already ensures that only one is active.
  const rootCopies =
    members.trust.registrar === undefined || roots !== undefined
      ? undefined
      : await DuplicateRootDetector.open(
          { clock, random, log },
          { identity: identityDirectory(config.data), peerId },
        )
  const coordinatorProxy: CoordinatorProxy = new CoordinatorProxy(peerId, members.authenticator)
  const power = stack.use(
    new PowerController({
      clock,
      random,
      log: log.child({ component: 'power' }),
      node: config.name,
      ask: (path, body) => coordinatorProxy.ask(path, body),
      path: PROGRAMS,
      scripts: join(config.data, 'power'),
    }),
  )
  const plane = await openDataPlane(
    {
      clock,
      random,
      log: log.child({ component: 'data-plane' }),
      signer,
      ask: (holder, signal) => coordinatorProxy.token(holder, signal),
      isRevoked: (other) => members.trust.trustState?.revocationOf(other) !== undefined,
    },
    { dataDirectory: config.data, isOpen: config.httpOpen },
  )
  const catalog = new CacheCatalogPoller(
    {
      clock,
      log: log.child({ component: 'caches' }),
      tasks,
      trustState: members.trust.trustState,
      ask: (path, body) => coordinatorProxy.ask(path, body),
    },
    { file: join(config.data, 'caches/catalog'), selfId: peerId },
  )
  return {
    version,
    boot,
    directory,
    seed,
    signer,
    members,
    rootCopies,
    coordinatorProxy,
    power,
    plane,
    catalog,
  }
}

interface Stores {
  readonly workers: FileWorkers
  readonly store: FsBlobStore
}

async function openStores({ clock, log, tasks, config, stack }: StartupContext): Promise<Stores> {
  const workers = stack.use(openFileWorkers({ clock, log: log.child({ component: 'files' }) }))
  const store = stack.use(
    await openFsBlobStore(
      { clock, log: log.child({ component: 'store' }), tasks, workers },
      {
        directory: join(config.data, 'store'),
        quotaBytes: config.quotaBytes,
        isQuotaDeferred: config.privateNode?.hasDefaultQuota,
        floorBytes: config.floorBytes,
        floorShare: config.floorShare,
        recentMs: config.roles.includes('mirror') ? MIRROR_RECENT_MS : undefined,
      },
    ),
  )
  return { workers, store }
}

interface Base extends Stores, Pick<CacheIndex, 'actions' | 'objects'> {
  /** Addresses of this machine that other machines can use now. */
  readonly ownHosts: () => readonly string[]
  readonly host: Host
  readonly cacheIndex: CacheIndex
  readonly bucket: OpenBucket | undefined
  readonly signal: AbortSignal
}

async function openBase(
  { clock, log, config, stack, state }: StartupContext,
  { seed, signer, members, catalog }: Self,
  { workers, store }: Stores,
): Promise<Base> {
  const { trust, peerAuthorizer } = members
  const host = stack.use(
    await openLibp2pHost(
      { log: log.child({ component: 'libp2p' }), clock },
      {
        privateKeySeed: seed,
        listen: await resolveListenAddresses(config.listen),
        handshakeHandler: peerAuthorizer,
        connectionsMax: CONNECTIONS_MAX,
        isWelcome: (peer) => peerAuthorizer.isWelcome(peer),
        weightOf: (peer) =>
          hasPermission(peerAuthorizer.standingOf(peer)?.roles ?? [], 'relay') ||
          catalog.current?.nodes.has(peer) === true
            ? RELAY_WEIGHT
            : 1,
      },
    ),
  )
  const lifetime = new AbortController()
  stack.defer(() => lifetime.abort(new MeshError('MESH0108', 'the node is stopping')))
  const withdrawals = config.parents.length === 0 ? state.documents('withdrawals') : undefined
  const cacheIndex = stack.use(
    await openCacheIndex(
      {
        clock,
        log: log.child({ component: 'caches' }),
        signer,
        trustState: trust.trustState,
        catalog,
        withdrawals,
      },
      {
        data: config.data,
        quotaBytes: config.quotaBytes,
        wasRestored: trust.restoration?.lost !== undefined,
      },
    ),
  )
  const { actions, objects } = cacheIndex
  const bucket =
    config.bucket &&
    (await (
      await import('./bucket/open-bucket.ts')
    ).openBucket({ clock, log, store }, { ...config, bucket: config.bucket }, stack))
  return {
    bucket,
    ownHosts: cachedReachableHosts({ clock }),
    workers,
    host,
    store,
    cacheIndex,
    actions,
    objects,
    signal: lifetime.signal,
  }
}

/** Like `Promise.all`, but a failure waits for the others: the stack can close only what has been opened. */
async function allEnded<T extends readonly unknown[] | []>(
  opening: T,
): Promise<{ -readonly [K in keyof T]: Awaited<T[K]> }> {
  await Promise.allSettled(opening)
  return await Promise.all(opening)
}

/** Worker components that open concurrently with the other startup stages. */
interface OpeningMachine {
  readonly executor: Promise<Executor>
  readonly initialProbe: InitialProbe
}

/** Starts probing the machine early: it mostly waits for subprocesses, which fork cheaply while the heap is small. */
function beginMachine({ clock, log, config, stack }: StartupContext): OpeningMachine {
  const executor = openExecutor(
    { clock, log: log.child({ component: 'executor' }) },
    {
      directory: config.data,
      allowsSandbox: config.isolation !== 'host',
    },
  )
  const initialProbe = startInitialProbe(config, executor)
  // Clean up the probes even if startup fails before the worker is opened.
  stack.defer(async () => {
    const [opened] = await Promise.allSettled([executor, initialProbe.facts, initialProbe.userland])
    if (opened.status === 'fulfilled') await opened.value[Symbol.asyncDispose]()
  })
  return { executor, initialProbe }
}

interface Work {
  readonly worker: NodeWorker | undefined
  readonly localWorker: LocalWorkerLink
  readonly spaceMonitor: StoreSpaceMonitor
}

async function openWork(
  startup: StartupContext,
  { signer, coordinatorProxy }: Self,
  { workers, store }: Base,
  {
    blobs,
    chunks,
    replicator,
    machine,
  }: BlobServices & { readonly machine: OpeningMachine | undefined },
): Promise<Work> {
  const { clock, log, config, stack } = startup
  const worker =
    machine &&
    (await openNodeWorker(
      {
        clock,
        log,
        tasks: startup.tasks,
        store,
        blobs,
        chunks,
        workers,
        executor: await machine.executor,
        lendingPolicy: startup.lendingPolicy,
        initialProbe: machine.initialProbe,
        signer,
        credentials: secretsFetcher((path, body) => coordinatorProxy.ask(path, body)),
        order: (path, body) => coordinatorProxy.order(path, body),
        onRecord({ log: ref }) {
          if (ref.size <= COPIED_LOG_BYTES_MAX)
            replicator.add('log', [{ kind: 'file', ...ref, executable: false }])
        },
      },
      config,
      stack,
    ))
  const spaceMonitor = stack.use(new StoreSpaceMonitor(store, config.data))
  return {
    worker,
    localWorker: new LocalWorkerLink({ clock, log, worker, spaceMonitor }),
    spaceMonitor,
  }
}

async function openPorts(
  { clock, random, log, config }: StartupContext,
  { signer, plane, members }: Self,
  { store, actions, ownHosts, bucket }: Base,
  { blobs, chunks, mirror, offers }: BlobServices,
  {
    nixCache,
    programs,
    endpointLinks,
  }: {
    readonly nixCache: NixCache
    readonly endpointLinks: EndpointLinks
    readonly programs: MeshExecutables
  },
): Promise<HttpListeners> {
  const cas = casRoutes({
    store: mirror ?? blobs.served,
    hot: store.hot,
    onHotHit(sizeBytes) {
      if (mirror === undefined) blobs.served.bytes += sizeBytes
      else mirror.countHit(sizeBytes)
    },
    chunks: { encodedListOf: offers.awaiting(chunks.encodedListOf.bind(chunks)) },
    actions,
    listings: blobs.listings,
    recheck: (digest) => store.recheck(digest),
    repair: (ref, signal) => blobs.obtainBlob(ref.digest, ref, signal),
    presignerFor: ({ socket }) =>
      bucket?.isLocal === true && !isLocalConnection(socket) ? undefined : bucket?.presigner,
    log: log.child({ component: 'http' }),
  })
  return openListeners(
    {
      clock,
      random,
      log: log.child({ component: 'http' }),
      signer,
      plane,
      members,
      cas: async (request, response) =>
        (await cas(request, response)) || (await nixCache.serve(request, response)),
      bulk: (socket, protocol) => blobs.bulk?.accept(socket, protocol) === true,
      ownHosts,
      programs,
      store,
      endpointLinks,
    },
    config,
  )
}

/** Returns a memoized getter for this node's signed record, which is needed several times per job. */
function openRecord(
  { config }: StartupContext,
  { plane, members }: Self,
  { host, ownHosts }: Base,
  listeners: HttpListeners,
): () => PeerRecord {
  const recordOf = memoizeLast(
    (
      listening: readonly string[],
      hosts: readonly string[],
      certificate: PeerRecord['certificate'],
      url: string,
    ) => {
      const addresses = externalAddressesOf(
        listening.map((address) => address.replace(/\/p2p\/[^/]+$/, '')),
        (address) => parseListenAddress(address)?.host ?? '',
        hosts,
      )
      return plane.sign({
        name: config.name,
        roles: [...config.roles],
        addresses: [...new Set(addresses)].slice(0, ADDRESSES_TOLD_MAX),
        http: url || null,
        ...(certificate === undefined ? {} : { certificate }),
      })
    },
  )
  return () =>
    recordOf(host.listenAddresses(), ownHosts(), members.trust.certificateBytes, listeners.url)
}
