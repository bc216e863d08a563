/**
 * Starts the daemon: opens the node's components, its coordinator and its listeners, then joins the mesh.
 *
 * A node without parents coordinates its own requests; a node with parents forwards them and works for their
 * coordinator. `Coordinator` hides that difference from the other components.
 */
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import type { FailingTask } from '../wire/api/node-health.ts'
import { failingTasksOf, HealthReporter } from './machine/health-reporter.ts'
import { isDiskFull } from '../base/errors.ts'
import { BackgroundTasks, type TaskRun } from '../base/background-tasks.ts'
import type { Clock, Timer } from '../base/clock.ts'
import { lazyResource } from '../base/lazy-resource.ts'
import { FsLayout } from '../store/fs/layout.ts'
import type { BlobRef } from '../wire/core/digest.ts'
import { NODE_FILE, type DaemonInfoFile } from '../wire/machines/node-file.ts'
import { ephemeralMsOf } from '../wire/trust/reserved-tags.ts'
import { HEARTBEAT_MS } from '../wire/work/work-messages.ts'
import { watchStoreChanges } from './blobs/watch-store-changes.ts'
import { isBlobEntry } from '../store/incomplete-entries.ts'
import { PromisedBlobs } from '../gateway/promised-blobs.ts'
import { PinReplicationGoal } from './blobs/pin-goal.ts'
import { DiskOffloadGoal } from './blobs/disk-offload-goal.ts'
import type { BucketSaver } from './bucket/bucket-saver.ts'
import { openLazyCaches, type LazyCaches } from './caches/lazy-caches.ts'
import type { Config } from './config/config.ts'
import { isLoopback, parseListenAddress } from './config/config-values.ts'
import type { MetricsSource } from './api/metrics.ts'
import { HandOver } from './departure/hand-over.ts'
import { PlannedStop } from './departure/planned-stop.ts'
import { ClientAccess } from './direct/client-access.ts'
import { openLendingStreams } from './direct/lending-streams.ts'
import { openDirectJobs } from './direct/direct-jobs.ts'
import { PROTOCOLS } from './links/links.ts'
import { BuildLogService } from './logs/logs.ts'
import { openNodeComponents, type StartupContext, type NodeComponents } from './node-components.ts'
import { MembersApi } from './coordinator/fleet/members-api.ts'
import { openCoordinator, type OpenedCoordinator } from './coordinator/open-coordinator.ts'
import { explainDiskStartupError, reserveSpareSpace } from './process/spare-space.ts'
import type { Daemon, DaemonDeps } from './program/node-system.ts'
import { isEnrolledInEtcd } from './roots/etcd-marker.ts'
import { localState } from './roots/local-state.ts'
import { rootBackup } from './roots/root-backup.ts'
import { rootMetrics } from './roots/root-metrics.ts'
import { ResultInvalidator } from './machine/result-invalidator.ts'

/** Delay before disk space is reserved for the next start, so that short-lived nodes skip the write. */
const SPARE_AFTER_MS = 60_000
/** Pause after joining again: a parent's refusal stays on record until the next dial. */
const REJOIN_GAP_MS = 60_000

/** Starts a node; resolves when it is ready. Throws the errors of configuration, store and listeners. */
export async function startDaemon(given: DaemonDeps, config: Config): Promise<Daemon> {
  const tasks = new BackgroundTasks({ ...given, log: given.log.child({ component: 'tasks' }) })
  const deps = { ...given, tasks }
  if (config.ha.urls.length > 0 || isEnrolledInEtcd(config.data)) {
    const { startElectedRoot } = await import('./elected-root.ts')
    return startElectedRoot(deps, config, (elected, shared) =>
      startOn({ ...deps, ...shared, config: elected }),
    )
  }
  const state = localState(config.data, deps.log.child({ component: 'journal' }))
  return startOn({ ...deps, config, state, roots: undefined })
}

async function startOn(
  given: Pick<DaemonDeps, 'restart'> & Omit<StartupContext, 'stack'>,
): Promise<Daemon> {
  const stack = new AsyncDisposableStack()
  try {
    const startup: StartupContext = { ...given, stack }
    const components = await openNodeComponents(startup)
    const handOver = Promise.withResolvers<HandOver>()
    const lazyCaches = Promise.withResolvers<LazyCaches>()
    const opened = await openOwner(startup, components, handOver.promise, lazyCaches.promise)
    components.coordinatorProxy.connect(opened.coordinator)
    const caches = stack.use(await openCaches(startup, components))
    lazyCaches.resolve(caches)
    const saver = stack.use(await openSaver(startup, components, caches))
    const handing = openHandOver(startup, components, { caches, saver })
    handOver.resolve(handing)
    await openApi(startup, { ...components, caches, saver }, opened)
    stack.defer(() => components.listeners.finishWrites())
    keepInStep(startup, components, opened)
    await participate(startup, components, opened)
    saver?.start()
    const ready = await publish(startup, components)
    void components.worker?.measure()
    // Added last, so that no retry starts while the components close.
    stack.use(given.tasks)
    const daemon = daemonOf(startup, components, opened, { ready, handOver: handing })
    rejoinWhenRefused(startup, components, opened, () => void daemon.stop().finally(given.restart))
    return daemon
  } catch (error) {
    stack.use(given.tasks)
    await stack.disposeAsync()
    throw await explainDiskStartupError(error, given.config.data)
  }
}

function openOwner(
  startup: StartupContext,
  components: NodeComponents,
  handOver: Promise<HandOver>,
  caches: Promise<LazyCaches>,
): Promise<OpenedCoordinator> {
  const { clock, config, stack } = startup
  const { signer, members, plane, host, listeners, record } = components
  const membersApi = new MembersApi({
    trust: members.trust,
    secrets: members.secrets,
    roots: startup.roots,
    wallMs: () => clock.wallMs(),
    addresses: () => host.listenAddresses(),
    http: () => listeners.url,
    hosts: () => listeners.hosts,
    isForOthers: {
      nodes: config.listen.some((address) => !isLoopback(parseListenAddress(address)?.host ?? '')),
      http: config.http !== undefined && !isLoopback(config.http.host),
    },
    tlsKeyFingerprint: () => listeners.keyFingerprint,
    missingPrograms: () => components.programs.missing(),
    self: { name: config.name, peerId: signer.peerId },
  })
  return openCoordinator(
    {
      ...startup,
      ...components,
      self: record,
      membersApi,
      answerHandOver: async (call) => (await handOver).answer(call),
      keepOutputs: () => void caches.then((opened) => opened.keepOutputs()),
      temporary: new FsLayout(join(config.data, 'store')).temporary,
      onParent() {
        plane.tokens.renew()
        components.catalog.wake()
        components.replicator.nodesChanged()
      },
    },
    config,
    stack,
  )
}

function openCaches(
  { clock, log, tasks, config }: StartupContext,
  components: NodeComponents,
): Promise<LazyCaches> {
  const { members, coordinatorProxy, listeners, record } = components
  return openLazyCaches(
    {
      ...components,
      clock,
      tasks,
      log: log.child({ component: 'caches' }),
      authenticator: members.authenticator,
      standingOf: (peerId) => members.peerAuthorizer.standingOf(peerId),
      self: record,
      ask: (path, body) => coordinatorProxy.ask(path, body),
      endpoint: () => listeners.endpoint,
      endpointLinks: listeners.endpointLinks,
    },
    { isStore: config.roles.includes('store'), hasBucket: components.bucket !== undefined },
  )
}

async function openSaver(
  { clock, random, log, tasks }: StartupContext,
  { bucket, store, blobs, coordinatorProxy, record }: NodeComponents,
  caches: LazyCaches,
): Promise<BucketSaver | undefined> {
  if (bucket === undefined) return undefined
  return new (await import('./bucket/bucket-saver.ts')).BucketSaver({
    clock,
    random,
    log: log.child({ component: 'bucket' }),
    bucket,
    store,
    blobs,
    caches,
    tasks,
    self: record(),
    ask: (path, body) => coordinatorProxy.ask(path, body),
  })
}

function openHandOver(
  { clock, log, config, roots }: StartupContext,
  components: NodeComponents,
  data: { readonly caches: LazyCaches; readonly saver: BucketSaver | undefined },
): HandOver {
  return new HandOver({
    ...components,
    ...data,
    clock,
    log: log.child({ component: 'hand-over' }),
    self: components.record,
    storeDirectory: join(config.data, 'store'),
    ask: (path, body) => components.coordinatorProxy.ask(path, body),
    recentOutputs: () => components.worker?.builds.recentOutputs ?? [],
    isEphemeral: () => ephemeralMsOf(components.members.own().tags) !== undefined,
    isOnlyRoot: config.parents.length === 0 && roots === undefined,
  })
}

/** Starts serving the user API, and blob and log requests from other nodes. */
async function openApi(
  { clock, random, log, tasks, config, state, roots }: StartupContext,
  components: NodeComponents & {
    readonly caches: LazyCaches
    readonly saver: BucketSaver | undefined
  },
  { coordinator, local, links, traces, cachesApi }: OpenedCoordinator,
): Promise<void> {
  const { version, members, host, store, blobs, mirror, worker, signal, record } = components
  const logs = new BuildLogService({
    clock,
    log: log.child({ component: 'logs' }),
    store,
    blobs,
    host,
    worker: worker?.builds,
    selfId: components.signer.peerId,
    coordinator,
    tickets: members.tickets,
  })
  const failingTasks = (): FailingTask[] => failingTasksOf(tasks, config.name)
  const source: MetricsSource = {
    version,
    totals: () => local.totals(),
    tally: () => local.driver.jobMetrics,
    waiting: () => local.waitingReasons(),
    failingTasks: () => [...failingTasks(), ...local.reported.health.failingTasks()],
    fallbacks: () => local.reported.fallbacks.total,
    traces: () => traces?.counts,
    store: () => ({ ...store.stats(), diskFreeBytes: store.space().freeBytes }),
    transferred: () => ({ sent: blobs.served.bytes, ...blobs.fetcher.totals }),
    mirror: () => mirror?.stats(),
    lookups: () => blobs.index.counts,
    relayedBytes: () => local.relayedBytes + components.blobs.forwardedBytes,
    bucket: () => local.bucket.summary() ?? components.saver?.state(),
    copies: () => local.copies(),
    copyCounts: () => components.replicator.counts,
    caches: () => cachesApi?.list() ?? [],
    cacheTraffic: async () => (await components.caches.ifOpen())?.reporter.totals ?? new Map(),
  }
  const metrics = onlyWhenAsked(source)
  async function* backup(): AsyncGenerator<Uint8Array> {
    await members.audit.add({
      by: members.authenticator.local.user,
      did: 'backup',
      to: config.name,
    })
    yield* rootBackup(clock, { seed: components.seed, peerId: components.signer.peerId }, () =>
      state.snapshot(),
    )
  }
  await links.acceptBulk(
    (channel) => blobs.accept(channel),
    (channel) => void logs.serve(channel, signal),
  )
  const { signer, plane, offers } = components
  const ofDirect = {
    clock,
    log: log.child({ component: 'direct' }),
    host,
    blobs,
    signal,
    signer,
    plane,
    store: offers.over(store),
    self: record,
    slots: worker?.builds.leased,
    isRevoked: (peerId: string) => members.trust.trustState?.revocationOf(peerId) !== undefined,
  }
  const isStore = config.roles.includes('store')
  const direct = await openDirectJobs(ofDirect, { isStore })
  await openLendingStreams(ofDirect, { isStore, lending: worker?.builds.lending })
  await components.listeners.open(
    {
      clock,
      random,
      log: log.child({ component: 'api' }),
      version,
      self: record,
      coordinator,
      local,
      store,
      storeDirectory: join(config.data, 'store'),
      chunks: components.chunks,
      actions: components.actions,
      trustState: members.trust.trustState,
      nixObjects: components.nixObjects,
      promised: new PromisedBlobs({
        clock,
        random,
        store,
        report: (promised) => components.blobs.index.updateRetainers({ promised }),
      }),
      nixKeys: components.nixKeys,
      blobs,
      replicator: components.replicator,
      logs,
      direct,
      offers,
      clientAccess: new ClientAccess(ofDirect),
      worker,
      spaceMonitor: components.spaceMonitor,
      failingTasks,
      authenticator: members.authenticator,
      renew: (neededMs) =>
        members.trust.beat(
          (certificate) =>
            coordinator.certify({ holder: components.signer.peerId, certificate }, signal),
          neededMs,
        ),
      signal,
      metrics: async () => (await metrics()) + (roots ? rootMetrics(roots.health()) : ''),
      etcdProblem: () => roots?.health().problem,
      caches: components.caches,
      backup: members.trust.registrar && backup,
      bucket: components.saver,
    },
    components.directory.socketPath,
  )
}

/** Starts metrics on the first scrape. Most nodes get none, and event loop monitoring wakes the node every second. */
function onlyWhenAsked(source: MetricsSource): () => Promise<string> {
  const opening = lazyResource(async () => (await import('./api/metrics.ts')).openMetrics(source))
  return async () => (await opening.get()).metrics()
}

/** Keeps the blob index and the action cache in sync with this node's store. */
function keepInStep(
  { clock, log, tasks, config, stack }: StartupContext,
  { coordinatorProxy, signer, store, chunks, actions, catalog, blobs, worker }: NodeComponents,
  { local }: OpenedCoordinator,
): void {
  const { announcer } = blobs.index
  const isGone = ({ digest, size }: BlobRef): boolean =>
    size > 0 &&
    !store.isListed(digest) &&
    local.providersOf(digest).every((peer) => peer === signer.peerId)
  // The blob index omits small blobs, so treat an output as lost only if built here, with no keeper or bucket.
  actions.isLost = ({ builder, outputs }) =>
    builder.peerId === signer.peerId &&
    !catalog.hasOtherIndex &&
    config.bucket === undefined &&
    Object.values(outputs).some((output) => output.kind !== 'symlink' && isGone(output))
  actions.onHit = ({ outputs }) => store.touch(Object.values(outputs).filter(isBlobEntry))
  const resultInvalidator = stack.use(
    new ResultInvalidator({
      tasks,
      log: log.child({ component: 'results' }),
      actions,
      name: config.name,
      askOwner:
        config.parents.length === 0 || worker === undefined
          ? undefined
          : (path, body) => coordinatorProxy.ask(path, body),
    }),
  )
  stack.use(
    watchStoreChanges({
      clock,
      tasks,
      store,
      chunks,
      announcer,
      invalidateResults: (period) => resultInvalidator.invalidate(period),
    }),
  )
  stack.use(
    store.beforeEviction(() => blobs.index.updateRetainers({ syncLeases: { isShort: false } })),
  )
  stack.use(store.onShortage(() => blobs.index.updateRetainers({ syncLeases: { isShort: true } })))
  for (const { digest, size } of worker?.builds.records?.kept() ?? [])
    announcer.add(digest, size, 'root')
}

/** Starts accepting leases and child nodes. */
async function participate(
  { clock, log, tasks, config, stack }: StartupContext,
  components: NodeComponents,
  { coordinator, links, broadcaster, cachesApi }: OpenedCoordinator,
): Promise<void> {
  const { signer, members, plane, host, store, worker, localWorker, spaceMonitor, signal } =
    components
  coordinator.start(components.record())
  if (config.roles.includes('store')) stack.use(new PinReplicationGoal({ ...components, clock }))
  else
    stack.use(
      new DiskOffloadGoal({
        log: log.child({ component: 'space-goal' }),
        store,
        replicator: components.replicator,
        onProblem: (problem) => spaceMonitor.setProblem(problem),
      }),
    )
  plane.tokens.beat()
  if (worker !== undefined) stack.use(worker.images).start()
  await links.acceptChildren((link) => coordinator.attach(link), signal)
  const health = new HealthReporter({
    tasks,
    spaceMonitor,
    outdated: members.peerAuthorizer.outdated,
    self: components.record(),
    ask: (path, body) => components.coordinatorProxy.ask(path, body),
  })
  stack.use(
    heartbeat(clock, () => {
      localWorker.changed()
      host.beat()
      coordinator.beat()
      broadcaster?.beat()
      cachesApi?.beat()
      plane.tokens.beat()
      members.beat((certificate) =>
        coordinator.certify({ holder: signer.peerId, certificate }, signal),
      )
      worker?.beat()
      health.beat()
    }),
  )
  stack.use(
    members.trust.onFacts((facts) => {
      for (const { fact } of facts) {
        if (fact.type !== 'revocation') continue
        void host.hangUp(fact.holder)
        plane.gate.cut(fact.holder)
      }
    }),
  )
}

/** Falls back to the join token file whenever a parent refuses this node's certificate as expired. */
function rejoinWhenRefused(
  { clock, log, config, stack, tasks }: StartupContext,
  { members: { trust }, seed, signer }: NodeComponents,
  { coordinator }: OpenedCoordinator,
  restart: () => void,
): void {
  const file = config.joinTokenFile
  if (file === undefined || trust.membership === undefined) return
  const run: TaskRun = async (signal) => {
    const parents = coordinator.parents()
    if (
      parents.some(({ connected }) => connected) ||
      !parents.some(({ code }) => code === 'MESH0114')
    )
      return HEARTBEAT_MS
    const { rejoin } = await import('./program/join/rejoin.ts')
    const identity = { seed, signer, peerId: signer.peerId }
    if ((await rejoin({ clock, log, trust }, { file, identity, signal })).needsRestart) {
      log.warn('the join token gave this node another name or other roles, so it starts again')
      restart()
    }
    return REJOIN_GAP_MS
  }
  stack.use(tasks.start('rejoin', run))
}

/** Writes and updates node.json, which `mesh` reads to find the daemon. */
async function publish(
  { clock, log, tasks, config, stack }: StartupContext,
  { directory, signer, host, listeners, rootCopies }: NodeComponents,
): Promise<DaemonInfoFile> {
  const tell = async (file: DaemonInfoFile): Promise<void> => {
    await directory.publish(file)
    await rootCopies?.keep(file.listen)
  }
  const describe = (): DaemonInfoFile => ({
    v: 1,
    name: config.name,
    peerId: signer.peerId,
    listen: [...host.listenAddresses()],
    http: listeners.url.replace(/^https/, 'http'),
    socket: directory.socketPath,
    pid: process.pid,
    protocols: PROTOCOLS,
  })
  const ready = describe()
  await tell(ready)
  let published = JSON.stringify(ready)
  stack.use(
    heartbeat(clock, () => {
      if (rootCopies !== undefined) tasks.run('duplicate-root-check', () => rootCopies.beat())
      const now = describe()
      if (JSON.stringify(now) === published) return
      published = JSON.stringify(now)
      log.info({ listen: now.listen, http: now.http }, 'this machine has other addresses')
      tasks.run('address-file', () => tell(now))
    }),
  )
  return ready
}

function daemonOf(
  { clock, tasks, config, stack, roots }: StartupContext,
  { directory, members, worker, localWorker, power, store, blobs }: NodeComponents,
  { local, finder, broadcaster }: OpenedCoordinator,
  { ready, handOver }: { readonly ready: DaemonInfoFile; readonly handOver: HandOver },
): Daemon {
  stack.use(
    tasks.start('spare-space', () => reserveSpareSpace(config.data), {
      afterMs: SPARE_AFTER_MS,
      backoff: { firstMs: SPARE_AFTER_MS, maxMs: 60 * SPARE_AFTER_MS },
      isExpected: isDiskFull,
    }),
  )
  const running = (): number => worker?.builds.running.length ?? 0
  const isStore = config.roles.includes('store')
  const planned = new PlannedStop({
    clock,
    localWorker,
    handOver,
    running,
    isPlainWorker: worker !== undefined && !isStore,
    awaitsRoot: () =>
      (isStore || worker !== undefined) &&
      (finder?.knowsSeveralRoots === true || ephemeralMsOf(members.own().tags) !== undefined),
  })
  let stopped: Promise<void> | undefined
  return {
    ready,
    summary: worker?.summary ?? [],
    requests: {
      ids: () =>
        [...local.driver.scheduler.state.requests.values()]
          .filter(({ state }) => state === 'active')
          .map(({ wire }) => wire.id),
      cancel: (request) => local.driver.applyDurably({ type: 'cancel', request }),
    },
    blobs,
    trimStore: () => store.trim(),
    async reload(next) {
      await members.trust.reload()
      if (members.settings === undefined) local.pulls.reload(next.registries)
      else await members.settings.reload(next)
      await worker?.reload(next)
    },
    async drain(signal) {
      // Jobs may finish while the list of roots is refreshed, so hand over this node's data afterwards.
      if (roots !== undefined) await roots.refresh()
      await Promise.all([planned.drain(signal), power.finish()])
    },
    running,
    async handBack() {
      await Promise.all([planned.finish(), broadcaster?.flush()])
    },
    stop() {
      stopped ??= rm(join(directory.path, NODE_FILE), { force: true }).then(() =>
        stack.disposeAsync(),
      )
      return stopped
    },
  }
}

/** `beat` changes the scheduler's state, so an exception ends the process. Work that can fail goes to `tasks.run`. */
function heartbeat(clock: Clock, beat: () => void): Disposable {
  let timer: Timer
  const arm = (): void => {
    timer = clock.setTimer(HEARTBEAT_MS, () => {
      beat()
      arm()
    })
  }
  arm()
  return { [Symbol.dispose]: () => timer.cancel() }
}
