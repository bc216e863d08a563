/** The coordinator that runs on this node: the scheduler and its driver, the child nodes, and the blob index. */
import type { Logger } from 'pino'
import { preciseNowMs, threadCpuMs, type Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import { MeshError } from '../../base/errors.ts'
import { systemOfKernel } from '../../worker/probe/systems.ts'
import { HolderSearch } from '../../gossip/holder-search.ts'
import type { FairShareOptions } from '../../scheduler/queue/shares.ts'
import { nodeStatusView, type NodeStatusView } from '../../scheduler/explain/node-status-view.ts'
import { schedulerTotals } from '../../scheduler/explain/views.ts'
import type { ImageJournalRecord } from '../../scheduler/state/images.ts'
import type { Step } from '../../scheduler/state/model.ts'
import { isResultTrusted, type ActionCache } from '../../store/results/action-cache.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { TopSnapshot } from '../../wire/api/api.ts'
import { sumReplicationStatus, type ReplicationStatus } from '../../wire/blobs/copies.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import type { BlobAnnouncementAck, BlobAnnouncement } from '../../wire/core/announcement.ts'
import { mintToken, ACCESS_TOKEN_TTL_MS, type TokenHolder } from '../../wire/trust/access-token.ts'
import type { SignedResult } from '../../wire/jobs/result.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { signingDigestOfCall, signingDigestOfEventStream } from '../../wire/trust/proof.ts'
import type { HandOverResponse, HandOverCall } from '../../wire/caches/hand-over.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { LocalPowerControl } from '../power/power-controller.ts'
import {
  type NodeRpcCall,
  type ApiResponse,
  type BlobLocations,
  type SubmitResponse as OwnerAnswer,
  type LocateBlobsRequest,
} from '../../wire/work/work-messages.ts'
import {
  childCallHandler,
  type ApiCall,
  type Coordinator,
  type CertifiedMember,
  type ForwardedCallContext,
  type EventStreamOptions,
} from './calls/coordinator.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { CachesApi } from './caches/caches-api.ts'
import { ChildConnections } from './children/children.ts'
import { NodeShutdownTracker } from './fleet/departures.ts'
import { EphemeralMembers } from './fleet/ephemeral-members.ts'
import { streamRequestEvents, encodeEventLines } from './driver/event-feed.ts'
import { streamJobResults } from './driver/result-feed.ts'
import type { DurableState, Journal } from '../state/durable-state.ts'
import { ImageApi } from './fleet/image-api.ts'
import { BucketUploadDispatcher } from './blobs/bucket-feed.ts'
import { ImageReplicationGoal } from './blobs/image-goal.ts'
import { LocalBlobIndex } from './blobs/local-blob-index.ts'
import { openImagePullServices, type ImagePullServices } from './pulls/open-pulls.ts'
import { mayUseSecret } from './pulls/registry-access.ts'
import type { RegistryConfig } from '../config/registry-settings.ts'
import { KnownNodesFile } from './journal/known-nodes.ts'
import { BlobRetentionLeases } from './blobs/lease-sets.ts'
import { readDirectory } from '../blobs/read-directory.ts'
import type { Replicator } from '../blobs/replicator.ts'
import type { ReplicationGoalHandle } from '../blobs/copy-goal.ts'
import { BlobEffectRunner, type BlobEffectRunnerDeps } from './blobs/blob-effects.ts'
import { RemoteBlobCopier, type RemoteBlobCopierDeps } from './blobs/blob-copier.ts'
import { auditUnrecordedJobs } from './routes/direct-api.ts'
import { saveLastCopies, blobsToPreserve } from './blobs/last-copies.ts'
import { SubtreeQueries } from './children/survey.ts'
import { problemResponse } from '../process/problem.ts'
import type { ObjectIndex } from '../../gateway/nix/object-index.ts'
import { MemberRateLimits } from './calls/member-rate-limits.ts'
import { WorkerTrustChecker } from './routes/builder-rules.ts'
import type { NixObjectStore } from '../../gateway/nix/store-objects.ts'
import { UploadedStorePathIndex } from './blobs/uploaded-objects.ts'
import { BuiltStorePathIndex } from './blobs/built-objects.ts'
import { DescendantRpcClient } from './children/node-calls.ts'
import { attachOwnNode, type LocalHandshake } from './children/own-child.ts'
import { SchedulerDriver } from './driver/driver.ts'
import { ActionCacheExchange } from './blobs/shared-results.ts'
import { RequestSourceReplicator } from './blobs/request-sources.ts'
import { SubmissionsApi } from './routes/submissions.ts'
import type { TraceExport } from './driver/trace-export.ts'
import { CoordinatorApi } from './routes/coordinator-api.ts'
import type { LinkHandlers, PeerLink } from '../links/peer-link.ts'
import { authorizePeerRecord } from '../trust/link-rules.ts'
import type { MembersApi } from './fleet/members-api.ts'
import type { RootsApi } from './fleet/roots.ts'
import type { MembershipServices } from '../trust/open-members.ts'
import type { Caller } from '../trust/principals.ts'
import type { DuplicateRootDetector } from '../trust/duplicate-root.ts'
import type { PeerPermissions } from '../trust/peer-permissions.ts'
import type { LocalWorkerLink } from '../machine/own-node.ts'
import { graphOf } from '../../scheduler/state/make-request.ts'
import { readSteps } from '../../scheduler/state/archive.ts'
import { retainedEvents } from './blobs/retained-events.ts'

export interface LocalCoordinatorDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly state: DurableState
  readonly actions: ActionCache
  readonly objects: ObjectIndex
  readonly storeObjects: NixObjectStore
  readonly blobs: BlobTransfers
  readonly replicator: Replicator
  readonly store: FsBlobStore
  /** Scratch directory on the store's disk, emptied at startup. */
  readonly temporary: string
  readonly registries: RegistryConfig
  readonly signer: Signer
  readonly localWorker: LocalWorkerLink
  readonly self: () => PeerRecord
  /** Called when a child reports finished jobs. */
  readonly onWork: (peerId: string, jobCount: number) => void
  readonly traces?: TraceExport | undefined
  readonly power: LocalPowerControl
  readonly answerHandOver: (call: HandOverCall) => Promise<HandOverResponse>
  readonly rootCopies: Pick<DuplicateRootDetector, 'problems'> | undefined
  /** Whether this node has parents, whose leases it relays. */
  readonly hasParents: boolean
  readonly takesChildren: boolean
  /** Fraction of finished jobs to rebuild on idle nodes, from 0 to 1. */
  readonly auditShare: number
  readonly shares: FairShareOptions
  readonly members: MembershipServices
  readonly membersApi: MembersApi
  readonly rootsApi: RootsApi
  /** Returns the API of named caches. Throws MESH0120 on a non-root node. */
  readonly caches: () => CachesApi
  /** The URL of this node's reverse proxy. */
  readonly httpUrl?: string | undefined
}

interface ParentPort {
  /** Schedules a state report to the parent. */
  sync(): void
  belowChanged(): void
  /** Looks up job keys in the ancestors' action caches. Never throws. */
  results(keys: readonly Digest[]): Promise<readonly SignedResult[]>
  /** Offers new results to the parent. */
  committed(results: readonly SignedResult[]): void
}

/** Minimum interval between writes of the known-nodes file. */
const KEEP_NODES_MS = 30_000

/** Replays the journal; throws MESH0105, MESH0106, MESH0109. */
export async function openLocalCoordinator(
  deps: LocalCoordinatorDeps,
  hello: LocalHandshake,
): Promise<LocalCoordinator> {
  const { state, log } = deps
  const journal = await state.openJournal()
  const knownNodes = new KnownNodesFile(
    state.documents('known-nodes'),
    log.child({ component: 'owner' }),
  )
  const coordinator = new LocalCoordinator(deps, { journal, knownNodes }, hello)
  await coordinator.driver.start()
  const nodes = knownNodes.read(deps.clock.wallMs())
  coordinator.driver.apply({ type: 'remembered', nodes })
  return coordinator
}

class LocalCoordinator implements Coordinator {
  readonly driver: SchedulerDriver
  readonly descendantRpc: DescendantRpcClient
  readonly holderSearch: HolderSearch
  readonly pulls: ImagePullServices
  readonly bucket: BucketUploadDispatcher
  readonly shutdownTracker: NodeShutdownTracker
  readonly #deps: LocalCoordinatorDeps
  readonly #journal: Journal
  readonly #knownNodes: KnownNodesFile
  #keptAtMs = 0
  readonly #hello: LocalHandshake
  readonly #locator: LocalBlobIndex
  readonly #trustChecker: WorkerTrustChecker
  readonly #submissions: SubmissionsApi
  readonly #results: ActionCacheExchange
  readonly #storePathIndex: BuiltStorePathIndex
  readonly #sources: RequestSourceReplicator
  readonly #effects: BlobEffectRunner
  readonly #leaseSets: BlobRetentionLeases
  readonly #imageKeeper: ImageReplicationGoal
  #imageWatch: ReplicationGoalHandle | undefined
  readonly #children: ChildConnections
  readonly #api: CoordinatorApi
  readonly #subtreeQueries: SubtreeQueries
  readonly #rateLimits: MemberRateLimits
  /** Removes departed ephemeral members; undefined except at the root. */
  readonly #ephemeral: EphemeralMembers | undefined
  readonly #lifetime = new AbortController()
  #parent: ParentPort | undefined
  readonly waiting: ReadonlyMap<string, RequestWire> = new Map()

  constructor(
    deps: LocalCoordinatorDeps,
    { journal, knownNodes }: { readonly journal: Journal; readonly knownNodes: KnownNodesFile },
    hello: LocalHandshake,
  ) {
    const { clock, random, log, actions, blobs, signer, self } = deps
    this.#deps = deps
    this.#journal = journal
    this.#knownNodes = knownNodes
    this.#hello = hello
    this.#rateLimits = new MemberRateLimits({
      clock: deps.clock,
      exactMs: preciseNowMs,
      threadMs: threadCpuMs,
    })
    this.driver = new SchedulerDriver({
      clock,
      log: log.child({ component: 'owner' }),
      journal,
      actions,
      isTrusted: (result) => isResultTrusted(deps.members.trust.trustStore, result),
      mayBuild: (peerId) => this.#trustChecker.mayBuild(peerId),
      signer,
      ownBlobBytes: () => blobs.movedBytes,
      onResult: (result, peerId) => {
        this.#locator.addResult(result, peerId)
        this.#storePathIndex.learn(result)
        this.bucket.offer(result, { isNew: false })
      },
      onFailureLog: (attempt, failureLog) => this.#storePathIndex.learnLog(attempt, failureLog),
      onUnrecorded: (runs) => void auditUnrecordedJobs(deps.members.audit, runs),
      onRequestEnd:
        deps.traces && ((request) => deps.traces?.take(this.driver, request, self().name)),
      onWaiting: () => this.#api.power.jobsWait(),
      providersOf: (digest) => this.#locator.providersOf(digest),
      onCopy: (copy) => this.#effects.copy(copy),
      onCheck: (attempt, asks) => this.#effects.check(attempt, asks),
      hasParents: deps.hasParents,
      takesChildren: deps.takesChildren,
      auditShare: deps.auditShare,
      shares: deps.shares,
      onUplink: () => this.#parent?.sync(),
      resultsAbove: (keys) => this.#parent?.results(keys) ?? Promise.resolve([]),
      onCommitted: (signed, result) => {
        this.#parent?.committed([actions.countersigned(signed)])
        this.bucket.offer(result, { isNew: true })
      },
    })
    this.descendantRpc = new DescendantRpcClient({
      ...deps,
      log: log.child({ component: 'children' }),
      driver: this.driver,
      children: () => this.#children,
    })
    this.shutdownTracker = new NodeShutdownTracker({
      ...deps,
      driver: this.driver,
      descendantRpc: this.descendantRpc,
      roots: deps.rootsApi,
      providersOf: (digest) => this.#locator.providersOf(digest),
      placeCaches: () => deps.caches().place(),
      onStoreLeaving: () => naming.onChange(),
      signal: this.#lifetime.signal,
    })
    this.#trustChecker = new WorkerTrustChecker({
      clock,
      members: deps.members,
      selfId: signer.peerId,
      recordOf: (peerId) => this.descendantRpc.recordOf(peerId),
    })
    this.#submissions = new SubmissionsApi({
      driver: this.driver,
      members: deps.members,
      rateLimits: this.#rateLimits,
      self,
      policy: () => this.#trustChecker.policy,
      hasAudits: deps.auditShare > 0,
      onAccepted: (request, submitted) => {
        this.#locator.addSources(submitted)
        // Most requests end while the client is still connected, so delay replicating their sources until the next heartbeat.
        if (!request.takesCopy) this.#sources.want(request)
      },
    })
    this.#results = new ActionCacheExchange({
      driver: this.driver,
      actions,
      mayBuild: (peerId) => this.#trustChecker.mayBuild(peerId),
    })
    this.#storePathIndex = new BuiltStorePathIndex({ objects: deps.objects, driver: this.driver })
    const { registrar } = deps.members.trust
    this.#ephemeral = registrar && new EphemeralMembers({ clock, driver: this.driver, registrar })
    this.holderSearch = new HolderSearch({
      clock,
      log: log.child({ component: 'locator' }),
      selfId: signer.peerId,
      isAnnouncedHere: (digest) => blobs.index.announcer.has(digest),
      children: () => this.#children.searchable,
      signal: this.#lifetime.signal,
    })
    this.#locator = new LocalBlobIndex({
      clock,
      random,
      log: log.child({ component: 'locator' }),
      recordOf: (peerId) => this.descendantRpc.recordOf(peerId),
      nameOf: (peerId) => this.driver.scheduler.nodes.get(peerId)?.record.name,
      stores: () => this.driver.scheduler.stores(),
      self,
      callDown: (peerId, call, signal) => this.descendantRpc.move(peerId, call, signal),
      search: (digests, signal) => this.holderSearch.find({ digests, depth: 0 }, signal),
      tell: (peerId, digests) => void this.descendantRpc.tellAppeared(peerId, digests),
    })
    const holders: RemoteBlobCopierDeps = {
      recordOf: (peerId) => this.descendantRpc.recordOf(peerId),
      providersOf: (digest) => this.#locator.providersOf(digest),
      onCopied: (entry, peerId) => this.#locator.add(entry, peerId),
      carry: (peerId, call, limit) => this.descendantRpc.carry(peerId, call, limit),
    }
    const check: BlobEffectRunnerDeps['check'] = (peerId, entries, limit) =>
      this.descendantRpc.check(peerId, entries, limit)
    const { replicator } = deps
    const copying = { ...holders, check, replicator, copier: new RemoteBlobCopier(holders) }
    this.#sources = new RequestSourceReplicator({
      driver: this.driver,
      replicator,
      // The submitter is waiting, so use a timeout to move on from an unresponsive store node.
      copier: new RemoteBlobCopier({
        ...holders,
        carry: (peerId, call, limit) => this.descendantRpc.move(peerId, call, limit),
      }),
      isStore: (peerId) => this.descendantRpc.recordOf(peerId)?.roles.includes('store') === true,
      signal: this.#lifetime.signal,
    })
    this.#effects = new BlobEffectRunner({
      ...{ clock, ...copying },
      log: log.child({ component: 'replicator' }),
      apply: (event) => this.driver.apply(event),
      awaitsOffline: () =>
        !this.bucket.isKnown ||
        this.driver.moment().nowMs < this.driver.scheduler.recoveringUntilMs,
    })
    this.bucket = new BucketUploadDispatcher({
      ...{ clock, random, log: log.child({ component: 'bucket' }), ...copying },
      state: this.driver.scheduler.state,
      isRoot: !deps.hasParents,
      currentStateOf: (peerId) => this.shutdownTracker.bucketOf(peerId),
      restoration: deps.members.trust.restoration,
      hasCaches: () => deps.caches().list().length > 0,
      signal: this.#lifetime.signal,
    })
    this.#leaseSets = new BlobRetentionLeases({
      clock,
      log: log.child({ component: 'lease-sets' }),
      state: this.driver.scheduler.state,
      providersOf: (digest) =>
        this.#locator
          .providersOf(digest)
          .filter((peerId) => this.descendantRpc.recordOf(peerId) !== undefined),
      call: (peerId, keep, limit) => this.descendantRpc.keep(peerId, keep, limit),
    })
    this.#imageKeeper = new ImageReplicationGoal({
      clock,
      log: log.child({ component: 'images' }),
      images: this.driver.scheduler.state.images,
      selfId: signer.peerId,
      stores: () => this.shutdownTracker.stores(),
      ...copying,
      onKept: holders.onCopied,
      hold: (peerId, hold, limit) => this.descendantRpc.holdImages(peerId, hold, limit),
    })
    this.#children = new ChildConnections({
      driver: this.driver,
      locator: this.#locator,
      log: log.child({ component: 'children' }),
      self,
      onBelow: (forgotten = []) => {
        for (const peerId of forgotten) this.#ephemeral?.expect(peerId)
        this.#parent?.belowChanged()
        replicator.nodesChanged()
      },
      onWork: deps.onWork,
      standingOf: (peerId) => this.#standingOf(peerId),
      policy: () => this.#trustChecker.policy,
      judge: (record, by) =>
        authorizePeerRecord(record, {
          trustStore: deps.members.trust.trustStore,
          by,
          nowWallMs: clock.wallMs(),
        }),
    })
    deps.members.peerAuthorizer.onArrival((arrival) => this.#children.checkArrival(arrival))
    this.#subtreeQueries = new SubtreeQueries({
      clock,
      driver: this.driver,
      self,
      subtrees: () => this.#children.subtrees,
      refusalOf: (peerId) => deps.members.peerAuthorizer.refusalOf(peerId),
    })
    const { secrets, audit } = deps.members
    const naming = {
      images: this.driver.scheduler.state.images,
      record: (fact: ImageJournalRecord) => this.driver.applyDurably({ type: 'image', fact }),
      replicationGoal: this.#imageKeeper,
      onChange: () => {
        this.#imageKeeper.nameOrigins()
        this.#imageWatch?.wake()
      },
    }
    const images = new ImageApi({
      ...naming,
      wallMs: () => clock.wallMs(),
      mayUseSecret: (secret, user) => mayUseSecret(secrets, secret, user),
      system: systemOfKernel(),
    })
    this.pulls = openImagePullServices(
      { ...deps, ...naming, log: log.child({ component: 'images' }), api: images, secrets, audit },
      deps.registries,
    )
    this.#api = new CoordinatorApi({
      driver: this.driver,
      onWork: deps.onWork,
      actions,
      self,
      subtreeQueries: this.#subtreeQueries,
      images,
      pulls: this.pulls,
      bucket: this.bucket,
      copies: () => this.copies(),
      shutdownTracker: this.shutdownTracker,
      storePathIndex: this.#storePathIndex,
      uploads: new UploadedStorePathIndex({
        ...this.#deps,
        audit: this.#deps.members.audit,
        recordOf: (peerId) => this.descendantRpc.recordOf(peerId),
        signal: this.#lifetime.signal,
      }),
      members: deps.membersApi,
      secrets,
      onTags: () => deps.localWorker.changed(),
      machines: deps.members.machines,
      caches: deps.caches,
      roots: deps.rootsApi,
      clock,
      tellPower: (node) => void this.descendantRpc.tellPower(node),
      onLeft: (request) => this.#sources.want(request),
      checkPower: (node, programs) => this.descendantRpc.checkPower(node, programs),
      partFrom: (peerId, reason) => this.#children.part(peerId, reason),
      saveOutputs: (node, resting) => {
        const { scheduler } = this.driver
        const lasting = {
          wanted: () => blobsToPreserve(scheduler.state),
          stores: () => scheduler.stores().filter(({ peerId }) => !resting.has(peerId)),
          providersOf: (digest: Digest) =>
            copying
              .providersOf(digest)
              .filter((peerId) => peerId === node.peerId || !resting.has(peerId)),
        }
        return saveLastCopies({ ...copying, ...lasting }, node, this.#lifetime.signal)
      },
      audit,
      tickets: deps.members.tickets,
      dashboard: () => (deps.members.trust.registrar && deps.caches().endpointUrl) ?? deps.httpUrl,
      readTree: (ref, root, signal) => readDirectory(deps, ref, { root, signal }),
      openLogs: () => this.#trustChecker.policy?.openLogs ?? false,
      signal: this.#lifetime.signal,
    })
  }

  /** Sets the parent that receives state reports, cache lookups and new results. */
  useParent(parent: ParentPort): void {
    this.#parent = parent
  }

  get requestCount(): number {
    return this.driver.scheduler.state.requests.size
  }
  ownsRequest(id: string): boolean {
    return this.driver.scheduler.state.requestOrPart(id) !== undefined
  }
  /** Returns whether an id or id prefix matches a request or job that this node coordinates. */
  knows(id: string): boolean {
    const { requests, steps } = this.driver.scheduler.state
    if (this.ownsRequest(id) || steps.has(id)) return true
    if (requests.size === 0 || !/^[rj]-[a-z0-9]{3,}$/.test(id)) return false
    const ids = id.startsWith('r-') ? requests.keys() : steps.keys()
    for (const known of ids) if (known.startsWith(id)) return true
    return false
  }
  /** Whether this node's subtree has a connected worker. */
  get hasWorkers(): boolean {
    for (const { connected, environments } of this.driver.scheduler.nodes.values())
      if (connected && environments.length > 0) return true
    return false
  }

  /** The drain that applies to this node, if any. */
  get ownDrain(): NodeStatusView['drain'] {
    const { scheduler } = this.driver
    const self = scheduler.nodes.get(this.#deps.self().peerId)
    return self === undefined
      ? undefined
      : nodeStatusView(scheduler, self, this.driver.moment()).drain
  }

  /** Returns this node's replication state, including that of the cache keepers at the root. */
  copies(): ReplicationStatus {
    const { replicator, members, caches, signer } = this.#deps
    const reported =
      members.trust.registrar === undefined ? [] : caches().copiesExcept(signer.peerId)
    const bucket = { waiting: this.bucket.waitingCount, unavailable: 0, problems: [] }
    return sumReplicationStatus([replicator.state(), bucket, ...reported])
  }

  waitingReasons(): TopSnapshot['waiting'] {
    return this.#api.top.waiting
  }

  totals(): ReturnType<typeof schedulerTotals> {
    return schedulerTotals(this.driver.scheduler)
  }

  /** Returns the blob's known providers, which may include this node. */
  providersOf(digest: Digest): readonly string[] {
    return this.#locator.providersOf(digest)
  }

  get epoch(): number {
    return this.driver.scheduler.state.epoch
  }

  submit(request: RequestWire): Promise<string | undefined> {
    return this.#submissions.submit(request)
  }
  handOver(request: RequestWire, from: Pick<ForwardedCallContext, 'via'>): Promise<OwnerAnswer> {
    return this.#submissions.handOver(request, from)
  }

  async answer({ verb, path, body, by, hops }: ApiCall): Promise<ApiResponse> {
    try {
      const subject = signingDigestOfCall({ verb, path, body })
      const principal = this.#deps.members.authenticator.judge(
        by,
        subject,
        verb === 'POST' ? 'order' : 'question',
      )
      if (by.proof !== undefined) this.#rateLimits.begin(principal)
      return await this.#api.answer({ verb, path, body, principal, hops, via: by.via })
    } catch (error) {
      return problemResponse(error)
    }
  }

  async *events(
    request: string,
    by: Caller,
    { signal, isBrief = false, via, onPlaces }: EventStreamOptions,
  ): AsyncIterable<string> {
    const { clock, self, members } = this.#deps
    const subject = signingDigestOfEventStream(request)
    const principal = members.authenticator.judge(by, subject, 'question')
    this.#api.checkEvents(request, principal)
    const both = AbortSignal.any([signal, this.#lifetime.signal])
    const deps = {
      driver: this.driver,
      clock,
      ownerName: self().name,
      turn: () => (by.proof === undefined ? Promise.resolve() : this.#rateLimits.turn(principal)),
    }
    const found = this.#api.findRequest(request)
    const events =
      isBrief && found.inParts !== undefined
        ? streamJobResults(deps, found, found.inParts, both)
        : streamRequestEvents(deps, found, { signal: both, isBrief })
    for await (const gathered of events) {
      const last = gathered.at(-1)
      const places = last && via !== undefined ? this.#locator.outputPlaces(last, via) : undefined
      if (places !== undefined) onPlaces?.(places)
      yield encodeEventLines(gathered)
    }
  }

  locate(question: LocateBlobsRequest, asker: string, signal: AbortSignal): Promise<BlobLocations> {
    return this.#locator.locate(question, asker, signal)
  }

  announce(
    announcement: BlobAnnouncement,
    from: string,
    signal: AbortSignal,
  ): Promise<BlobAnnouncementAck> {
    return this.#locator.announce(announcement, from, signal)
  }

  get relayedBytes(): number {
    return this.#locator.relayedBytes
  }

  async token(to: TokenHolder, { via }: Pick<ForwardedCallContext, 'via'>): Promise<string> {
    const { clock, signer, members } = this.#deps
    const { roles } =
      via === undefined ? members.authenticator.node : this.#children.standingOf(to.holder, via)
    const { holder, certificate } = to
    const by = via === undefined ? {} : { via }
    const token = { holder, certificate, roles: [...roles], ...by }
    return mintToken(token, clock.wallMs() + ACCESS_TOKEN_TTL_MS, signer)
  }

  async certify({ holder, certificate }: CertifiedMember): Promise<Uint8Array<ArrayBuffer>> {
    const { registrar } = this.#deps.members.trust
    if (registrar === undefined)
      throw new MeshError('MESH0120', 'certificates are renewed by the root, which is unreachable')
    return registrar.renew(certificate, holder)
  }

  results(keys: readonly Digest[]): Promise<readonly SignedResult[]> {
    return this.#results.find(keys)
  }
  async offer(results: readonly SignedResult[], child: string): Promise<void> {
    const taken = await this.#results.takeFrom(child, results)
    this.#parent?.committed(taken)
  }
  /** Looks up all open jobs in the parent's action cache. Called after reconnecting. */
  async lookAbove(): Promise<void> {
    const parent = this.#parent
    if (parent !== undefined) await this.#results.lookAbove((keys) => parent.results(keys))
  }

  parents(): readonly never[] {
    return []
  }
  hopTo(peerId: string): string | undefined {
    return this.driver.scheduler.members.of(peerId)?.via
  }
  problems(): string[] {
    const { problem } = this.driver
    return [
      ...(problem === undefined ? [] : [problem]),
      ...this.#journal.problems(),
      ...this.#children.problems(),
      ...(this.#deps.rootCopies?.problems() ?? []),
      ...this.#deps.members.trust.problems(),
    ]
  }

  attach(link: PeerLink, onCall = childCallHandler(this)): LinkHandlers {
    this.#ephemeral?.expect(link.peerId)
    return this.#children.attach(link, onCall)
  }

  /** Handles a parent's query about this node's subtree. */
  survey(
    call: Extract<NodeRpcCall, { method: 'survey' }>,
    signal: AbortSignal,
  ): Promise<ApiResponse> {
    return this.#subtreeQueries.answer(call, signal)
  }

  /** Has the local worker prefetch the inputs of its queued leases. */
  expectLeases(): void {
    const { leasesAhead } = this.driver.scheduler
    if (leasesAhead.length > 0) this.#deps.localWorker.expect(leasesAhead)
  }

  catchUp(): void {
    this.#deps.localWorker.catchUp()
  }

  start(self: PeerRecord): void {
    attachOwnNode(
      {
        driver: this.driver,
        localWorker: this.#deps.localWorker,
        desired: (peerId, seq) => this.#children.desired(peerId, seq),
        tags: () => this.#trustChecker.ownTags,
      },
      self,
      this.#hello,
    )
    this.#deps.blobs.index.reached(self.peerId)
    for (const request of this.driver.scheduler.state.requests.values())
      this.#locator.addSources({ ...request.wire, graph: graphOf(request) })
    this.#indexOutputs()
    this.#sources.compare()
    this.#imageWatch = this.#deps.replicator.watch(this.#imageKeeper)
  }

  #indexOutputs(): void {
    this.#locator.addOutputs(
      this.#wantedSteps(),
      retainedEvents(this.driver.scheduler.state.requests.values()),
    )
  }

  *#wantedSteps(): Generator<Step> {
    for (const request of this.driver.scheduler.state.requests.values())
      yield* readSteps(request).filter(({ isWanted }) => isWanted)
  }

  beat(): void {
    const { nowMs, wallMs } = this.driver.moment()
    this.driver.timeline.beat(nowMs)
    this.driver.archive()
    this.driver.history.take(wallMs, { ...this.totals(), ended: this.driver.jobMetrics.jobs })
    this.#children.heartbeat()
    this.#keepNodes()
    this.#api.power
      .beat()
      .catch((error: unknown) => this.#deps.log.warn({ err: error }, 'machines are not followed'))
    this.#ephemeral
      ?.beat()
      .catch((error: unknown) => this.#deps.log.warn({ err: error }, 'members are not forgotten'))
    this.#indexOutputs()
    this.#sources.compare()
    this.#leaseSets.beat(this.#lifetime.signal)
    this.pulls.beat()
    this.bucket.beat()
  }

  #standingOf(peerId: string): PeerPermissions {
    const permissions = this.#deps.members.peerAuthorizer.standingOf(peerId)
    if (permissions !== undefined) return permissions
    throw new MeshError('MESH0123', `${peerId} does not belong to this mesh any more`)
  }

  #keepNodes(): void {
    const nowMs = this.#deps.clock.nowMs()
    if (nowMs - this.#keptAtMs < KEEP_NODES_MS) return
    this.#keptAtMs = nowMs
    void this.#knownNodes.keep(this.driver.scheduler)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#knownNodes.keep(this.driver.scheduler)
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    this.#effects[Symbol.dispose]()
    this.#children.close()
    await this.#imageWatch?.[Symbol.asyncDispose]()
    await this.pulls[Symbol.asyncDispose]()
    await this.driver.stop()
    await this.#journal[Symbol.asyncDispose]()
  }
}

export type { LocalCoordinator }
