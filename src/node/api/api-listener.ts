/** Connects a node's HTTP API to its backends: the components of this node, and the coordinator. */
import type { Logger } from 'pino'
import type { FailingTask } from '../../wire/api/node-health.ts'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import type { NarinfoSigningKeys } from '../../gateway/nix/cache-key.ts'
import type { PromisedBlobs } from '../../gateway/promised-blobs.ts'
import type { NixObjects } from '../../gateway/nix/nix-objects.ts'
import type { ActionCache } from '../../store/results/action-cache.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { casRoutes } from '../../store/http-routes.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { checkSignedBytes, signingDigestOfRequest } from '../../wire/work/submission-signature.ts'
import type { Status } from '../../wire/api/api.ts'
import type { MirrorView } from '../../wire/blobs/mirrors.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import { RegisterNixObjectsResponse } from '../../wire/jobs/nix-object-messages.ts'
import { BEARER_TOKEN_PREFIX, signingDigestOfCall } from '../../wire/trust/proof.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import type { Coordinator } from '../coordinator/calls/coordinator.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { BucketSaver } from '../bucket/bucket-saver.ts'
import { fetchCacheHits, type FetchCacheHitsDeps } from '../caches/job-hits.ts'
import type { Config } from '../config/config.ts'
import { mirrorViews } from '../blobs/mirrors.ts'
import { testMirrors } from '../blobs/test-mirror.ts'
import { diskSpaceSync } from '../../io/fs/disk-space.ts'
import { permissionDeniedError } from '../trust/denied.ts'
import type { LocalCoordinator } from '../coordinator/local-coordinator.ts'
import type { Caller, CallerAuthenticator, SignedCallKind } from '../trust/caller-authenticator.ts'
import type { NodeWorker } from '../machine/node-worker.ts'
import { checkAccess } from './api-access.ts'
import { autoscalerTokenIn, checkAutoscalerToken } from './autoscaler-access.ts'
import { queryCoordinator } from '../coordinator/calls/query-coordinator.ts'
import type { ApiBackend, IncomingApiRequest } from './http-server.ts'
import type { BuildLogService } from '../logs/logs.ts'
import { LiveQueries } from './live/live.ts'
import { pinsOf, storageReportOf } from './storage.ts'
import type { BrowserSessions } from './web/sessions.ts'
import { openShell } from './shell.ts'
import { statusOf } from './status.ts'
import { requestFromSubmission } from './submission.ts'
import { memberOfUser } from '../../scheduler/state/admission-limits.ts'
import type { WebAuthenticator } from './web/web-authenticator.ts'
import { DISK_SPACE_HINT } from '../../views/problems.ts'
import type { StoreSpaceMonitor } from '../machine/store-space-monitor.ts'
import { RequestBodyLimiter } from './request-body-limiter.ts'
import type { DirectJobs } from '../direct/direct-jobs.ts'
import type { ClientAccess } from '../direct/client-access.ts'
import type { OfferedBlobs } from '../blobs/offered-blobs.ts'
import { pathOf } from '../../wire/routes/route-path.ts'
import { encodeCall } from '../../wire/routes/route-call.ts'

export interface ApiBackendDeps extends FetchCacheHitsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly config: Config
  readonly version: string
  readonly self: () => PeerRecord
  readonly coordinator: Coordinator
  readonly local: LocalCoordinator
  readonly store: FsBlobStore
  readonly storeDirectory: string
  readonly chunks: ChunkIndex
  readonly actions: ActionCache
  readonly promised: PromisedBlobs
  readonly nixObjects: NixObjects
  readonly nixKeys: NarinfoSigningKeys
  readonly blobs: BlobTransfers
  readonly bucket: BucketSaver | undefined
  readonly logs: BuildLogService
  readonly direct: DirectJobs
  readonly offers: OfferedBlobs
  readonly clientAccess: ClientAccess
  readonly worker: NodeWorker | undefined
  readonly failingTasks: () => readonly FailingTask[]
  readonly spaceMonitor: Pick<StoreSpaceMonitor, 'now'>
  readonly authenticator: CallerAuthenticator
  /** Renews this node's certificate if it expires within `neededMs`. */
  readonly renew: (neededMs: number) => Promise<void>
  readonly web: WebAuthenticator
  readonly sessions: BrowserSessions
  /** Streams a backup; undefined except at a root. */
  readonly backup: (() => AsyncIterable<Uint8Array>) | undefined
  /** The current URL of the HTTP server, empty if there is none. */
  readonly http: () => string
  readonly listenerProblems: () => readonly string[]
  /** Aborted when the node stops. */
  readonly signal: AbortSignal
}

export function apiBackendOf(deps: ApiBackendDeps): ApiBackend {
  const { clock, random, log, config, coordinator, store, blobs, worker, authenticator } = deps
  const { web, self, signal: lifetime } = deps
  const bodyLimiter = new RequestBodyLimiter()
  /** Requests whose autoscaler token was verified. This node asks the coordinator on their behalf. */
  const ofAutoscalers = new WeakSet<IncomingApiRequest['request']>()
  const ending = (signal: AbortSignal): AbortSignal => AbortSignal.any([signal, lifetime])
  const askerOf = (
    { request, by }: IncomingApiRequest,
    subject: Digest,
    purpose: SignedCallKind,
  ): Caller => {
    switch (by) {
      case 'own':
        return { principal: authenticator.local }
      case 'shared':
        return { principal: authenticator.shared }
      case 'tcp':
        if (ofAutoscalers.has(request)) return { principal: authenticator.node }
        return web.askerOf(request, subject, purpose)
    }
  }
  const status = async (by: Caller): Promise<Status> =>
    statusOf(deps, {
      record: self(),
      version: deps.version,
      by,
      store: {
        blobs: store.stats().count,
        bytes: store.stats().bytes,
        // Builds ask for the status to learn whether this node is alive, so it must not queue behind disk writes.
        freeBytes: diskSpaceSync(config.data).freeBytes,
      },
      bucket: deps.bucket?.state(),
      dashboard: config.httpUrl ?? deps.http(),
      copies: deps.local.copies(),
      draining: worker?.isDraining ?? false,
      drain: deps.local.ownDrain,
      failingTasks: deps.failingTasks(),
      machineProblems: [
        ...(worker?.problems ?? []),
        ...deps.listenerProblems(),
        ...(deps.spaceMonitor.now.state === 'full'
          ? [`${deps.spaceMonitor.now.note}: ${DISK_SPACE_HINT}`]
          : []),
      ],
    })
  const mirrors = (): MirrorView[] => mirrorViews(blobs, clock)
  const storage = {
    clock,
    store,
    bucket: deps.bucket,
    node: config.name,
    directory: deps.storeDirectory,
  }
  /** The routes that this node answers itself when a dashboard watches them through `/api/live`. */
  const own = new Map<string, (by: Caller) => unknown>([
    [pathOf('GET /api/status'), status],
    [pathOf('GET /api/mirrors'), mirrors],
    [pathOf('GET /api/storage'), () => storageReportOf(storage)],
    [pathOf('GET /api/pins'), () => pinsOf(storage)],
  ])
  const live = new LiveQueries({
    clock,
    questionsOf: (by) => ({
      async ask(path) {
        const answer = own.get(path)
        if (answer === undefined) return await queryCoordinator(coordinator, by)(path, '')
        const principal = principalOf(by)
        if (!hasPermission(principal.roles, 'look')) throw permissionDeniedError(principal, 'look')
        return await answer(by)
      },
      events: (request, signal) =>
        coordinator.events(request, by, { via: undefined, hops: 0, signal: ending(signal) }),
    }),
  })
  const accept = async (
    id: string,
    body: unknown,
    from: IncomingApiRequest,
  ): Promise<{ readonly by: Caller; readonly shown: string | undefined }> => {
    const draft = requestFromSubmission(id, body, {
      entry: self(),
      user: '',
      wallMs: clock.wallMs(),
    })
    const by = askerOf(from, signingDigestOfRequest(draft), 'submission')
    const principal = principalOf(by)
    if (!hasPermission(principal.roles, 'submit')) throw permissionDeniedError(principal, 'submit')
    if (by.proof !== undefined) checkSignedBytes(draft, by.proof)
    return {
      by,
      shown: await coordinator.submit(
        {
          ...draft,
          user: principal.user,
          ...(principal.holder !== undefined && { holder: principal.holder }),
        },
        by,
      ),
    }
  }
  const obtain: BlobTransfers['obtainBlob'] = (digest, options, signal) =>
    blobs.obtainBlob(digest, options, signal)
  return {
    store,
    log,
    async *backup({ by }) {
      const hints = ["run it on a root's machine, as the user of its daemon"]
      if (by !== 'own')
        throw new MeshError('MESH0603', 'a backup has the keys of the mesh', { hints })
      if (deps.backup === undefined)
        throw new MeshError('MESH0604', `${config.name} is not a root`, { hints })
      yield* deps.backup()
    },
    cas: casRoutes({
      store,
      chunks: deps.chunks,
      actions: deps.actions,
      recheck: (digest) => store.recheck(digest),
      repair: (ref, signal) => obtain(ref.digest, ref, signal),
      log,
    }),
    async admit({ request, by }) {
      if (by === 'own') return
      const token = autoscalerTokenIn(request)
      if (token !== undefined) {
        await checkAutoscalerToken(deps.caches, token)
        ofAutoscalers.add(request)
        return
      }
      await bodyLimiter.admit(by === 'tcp' ? memberOfUser(web.admit(request)) : by, request)
    },
    askerOf(from, { verb, path, body, ...route }) {
      const purpose = verb === 'GET' || verb === 'HEAD' ? 'question' : 'order'
      const caller = askerOf(from, signingDigestOfCall({ verb, path, body }), purpose)
      const isStore = from.by !== 'tcp' || config.roles.includes('store')
      if (from.by !== 'own')
        checkAccess(route, principalOf(caller), { name: config.name, door: from.by, isStore })
      return caller
    },
    async answer(call) {
      const answer = await coordinator.answer({ ...call, hops: 0 })
      if (call.verb === 'POST') live.lookAgain()
      return answer
    },
    status,
    async submit(id, body, from) {
      const { by, shown } = await accept(id, body, from)
      if (shown !== undefined) return { status: 200, body: shown }
      const call = {
        verb: 'GET' as const,
        path: pathOf('GET /api/requests/{id}', { id }),
        body: '',
      }
      return coordinator.answer({ ...call, by: web.reading(from.request, by), hops: 0 })
    },
    async accept(id, body, from) {
      await accept(id, body, from)
    },
    direct: (by) => ({
      // Node shutdown does not cancel the job: its client may wait for the result at another endpoint.
      run: (job, signal, { onEarly } = {}) =>
        deps.direct.run(job, principalOf(by).user, signal, onEarly),
      release: (session) => deps.direct.release(session, principalOf(by).user),
    }),
    takeOffers: (channel) => deps.offers.serve(channel),
    workerAccess: (record, by, place) => deps.clientAccess.toWorker(record, principalOf(by), place),
    blobAccess: (digests, by) => deps.clientAccess.toBlobs(digests, principalOf(by), lifetime),
    hits: (query, by, signal) => fetchCacheHits(deps, query, principalOf(by), ending(signal)),
    async invite(by, body) {
      const proxied = config.http === undefined ? undefined : config.httpUrl
      return {
        code: await deps.sessions.invite(web.lasting(by, body)),
        http: proxied ?? deps.http(),
        isProxied: proxied !== undefined,
      }
    },
    async pass(by, { ttlMs }) {
      // The token expires with its embedded certificate. The client warns if that is earlier than requested.
      await deps
        .renew(ttlMs)
        .catch((error: unknown) => log.debug({ err: error }, 'the certificate was not renewed'))
      const proof = Buffer.from(authenticator.prove(by, { subject: null }, ttlMs)).toString(
        'base64url',
      )
      return { pass: `${BEARER_TOKEN_PREFIX}${proof}` }
    },
    events: (id, by, signal, isBrief) =>
      coordinator.events(id, by, { via: undefined, hops: 0, signal: ending(signal), isBrief }),
    live: (paths, by, last, signal) => live.open(paths, by, last, ending(signal)),
    shell: (job, query, by, signal) =>
      openShell(
        {
          shells: worker?.shells,
          environments: () => worker?.environments ?? [],
          node: config.name,
          obtainTree: (digest, limit) => obtain(digest, { size: undefined, isTree: true }, limit),
          ask: queryCoordinator(coordinator, by),
        },
        job,
        query,
        ending(signal),
      ),
    readLog: (job, options) => deps.logs.read(job, options),
    obtain,
    peekCache: async (name, keys) => (await deps.caches.get()).peek(name, keys),
    follow: (digest, download) => blobs.follow(digest, download),
    async obtainAll(entries, signal) {
      const blobEntries = entries.filter((entry) => entry.kind !== 'symlink')
      // The last entries must not evict the first, of which this node may have the only copy.
      using _ = store.retainers.use(blobEntries)
      store.touch(blobEntries)
      await blobs.obtainAll(entries, signal)
    },
    async announceBlobs(refs) {
      await store.settleUpload()
      const missing = new Set((await store.missing(refs)).map(({ digest }) => digest))
      const here = refs.filter(({ digest }) => !missing.has(digest))
      await blobs.index.announcer.publish(here)
      return here.map(({ digest }) => digest)
    },
    async announce(uploads, by) {
      const [path, body] = encodeCall('POST /api/object-places', {
        body: { ...uploads, node: self().peerId },
      })
      const answer = await coordinator.answer({ verb: 'POST', path, body, by, hops: 0 })
      return parseWith(RegisterNixObjectsResponse, parseApiResponse(answer), 'uploads')
    },
    storage: {
      ...storage,
      async obtain(digest, options, signal) {
        const ref = await obtain(digest, options, signal)
        if (ref !== undefined) blobs.index.announcer.add(ref.digest, ref.size, 'root')
        return ref
      },
    },
    nix: () => ({
      clock,
      random,
      store,
      objects: deps.nixObjects,
      promised: deps.promised,
      sign: deps.nixKeys.nix.sign,
      parentLostAtMs: deps.coordinator.parentLostAtMs,
    }),
    takers: () => worker?.takers,
    mirrors,
    testMirrors: (query, signal) =>
      testMirrors({ clock, random, store, urls: config.mirrors }, query, signal),
  }
}

/** Returns the caller's principal, which is always set at the node that received the call. */
function principalOf({ principal }: Caller): NonNullable<Caller['principal']> {
  if (principal === undefined) throw new MeshError('MESH0001', 'the caller is not authenticated')
  return principal
}
