/**
 * Opens the node's listeners: the TCP port and the unix sockets. The port is opened first, since the node's record
 * contains its number; until `open` is called with the backends, it responds that the node is starting.
 */
import type { RequestListener } from 'node:http'
import type { Socket } from 'node:net'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { memoizeLast } from '../../base/memoize-last.ts'
import { lazyResource } from '../../base/lazy-resource.ts'
import type { Random } from '../../base/random.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { EndpointUrls } from '../../wire/caches/cache-catalog.ts'
import { CACHE_PATH } from '../../wire/caches/caches.ts'
import type { Signer } from '../../wire/core/signature.ts'
import type { Config } from '../config/config.ts'
import { isLoopback, type HostPort } from '../config/config-values.ts'
import { Uploads } from '../../store/uploads.ts'
import type { DataPlane } from '../blobs/data-plane.ts'
import type { LazyCaches } from '../caches/lazy-caches.ts'
import type { MembershipServices } from '../trust/open-members.ts'
import { apiBackendOf, type ApiBackendDeps } from './api-listener.ts'
import { lazyApi } from './lazy-api.ts'
import { PublicCertificate, type LoadedCertificate } from './public-certificate.ts'
import {
  openPublicServer,
  urlOf,
  type PublicServerDeps,
  type PublicServer,
} from './public-server.ts'
import { listenOnSocket } from './unix-socket.ts'
import { openWebAuthenticator } from './web/web-authenticator.ts'
import { WebListener } from './web/listener.ts'
import type { MeshExecutables } from './web/mesh-executables.ts'
import { RootLogins } from './web/root-logins.ts'
import { BrowserSessions } from './web/sessions.ts'
import { SharedLogins } from './web/shared-logins.ts'
import { OutputTreeIndex } from './output-trees.ts'
import type { EndpointLinks } from '../caches/endpoint-links.ts'
import { queryCoordinator } from '../coordinator/calls/query-coordinator.ts'
import type { Replicator } from '../blobs/replicator.ts'
import { encodeCall } from '../../wire/routes/route-call.ts'

export interface ListenersDeps extends Pick<PublicServerDeps, 'cas' | 'bulk'> {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly signer: Signer
  readonly plane: DataPlane
  readonly members: MembershipServices
  /** Returns the addresses at which other machines can reach this node. */
  readonly ownHosts: () => readonly string[]
  /** The mesh program files, served to machines that install it. */
  readonly programs: MeshExecutables
  readonly store: FsBlobStore
  readonly endpointLinks: EndpointLinks
}

interface ListenerDeps extends Omit<
  ApiBackendDeps,
  'web' | 'sessions' | 'http' | 'config' | 'listenerProblems'
> {
  readonly metrics: () => Promise<string>
  readonly etcdProblem: () => string | undefined
  readonly caches: LazyCaches
  readonly replicator: Replicator
}

export interface HttpListeners extends AsyncDisposable {
  /** Waits for pending writes. Call before the caches close. */
  finishWrites(): Promise<void>
  /** The URL by which other machines reach the HTTP server now; empty without a TCP port. */
  readonly url: string
  /** All hosts by which other machines reach the HTTP server. */
  readonly hosts: readonly string[]
  /** Client URLs of this node; undefined if it is not an endpoint. */
  readonly endpoint: EndpointUrls | undefined
  /** Fingerprint of the TLS public key presented to third-party clients. */
  readonly keyFingerprint: string
  readonly endpointLinks: EndpointLinks
  open(components: ListenerDeps, socket: string): Promise<void>
}

/** Opens the TCP port. Throws MESH0103 if it is in use, and MESH0104 for an unusable certificate. */
export async function openListeners(deps: ListenersDeps, config: Config): Promise<HttpListeners> {
  const { clock, random, log, plane, members, endpointLinks } = deps
  await using stack = new AsyncDisposableStack()
  const uploads = stack.use(new Uploads(deps))
  const outputs = new OutputTreeIndex(deps.clock, endpointLinks)
  let opened: ListenerDeps | undefined
  /** The Remote Execution API server, loaded on first use. */
  let reapi: (() => Promise<(socket: Socket) => void>) | undefined
  const ready = Promise.withResolvers<ListenerDeps>()
  /** Loaded on the first cache or Remote Execution API call, which waits until the node has started. */
  const { get: endpoint, ifOpen: openedEndpoint } = lazyResource(async () => {
    const [{ Endpoint }, { caches, coordinator }] = await Promise.all([
      import('./endpoint.ts'),
      ready.promise,
    ])
    const ask = queryCoordinator(coordinator, { principal: authenticator.node })
    const askStamp = (): Promise<unknown> => ask(...encodeCall('GET /api/cache-stamp'))
    return new Endpoint({ ...deps, caches, askStamp, web: access }, config.endpoint)
  })
  const certificate = config.endpoint?.tls && new PublicCertificate(deps, config.endpoint.tls)
  const { authenticator, peerAuthorizer } = members
  const { trustState } = members.trust
  const shared =
    config.endpoint &&
    trustState &&
    SharedLogins.open(deps, { directory: config.data, mesh: trustState.mesh })
  const sessions = await BrowserSessions.open(
    { clock, random, log, authenticator, shared },
    config.data,
  )
  stack.defer(() => sessions.written())
  const access = await openWebAuthenticator(
    { authenticator, sessions, random },
    { directory: config.data },
  )
  const logins = new RootLogins({
    clock,
    authenticator,
    sessions,
    ask: async (by, path, body = '') =>
      queryCoordinator((await ready.promise).coordinator, by)(path, body),
  })
  const web = new WebListener({
    logins,
    clock,
    log,
    access,
    sessions,
    peerAuthorizer,
    signer: deps.signer,
    server: plane.tls.digest,
    programs: deps.programs,
    isEndpoint: config.endpoint !== undefined,
  })
  let server: PublicServer | undefined
  if (config.http !== undefined) {
    server = stack.use(
      await openPublicServer(
        {
          clock,
          log,
          gate: plane.gate,
          web,
          cas: deps.cas,
          bulk: deps.bulk,
          acceptJobs: (from, response) => opened?.direct.accept(from, response) === true,
          cache: async (request, response, how) =>
            (await endpoint()).serveCache(request, response, how),
          binaryCache:
            config.endpoint &&
            (async (request, response) => (await endpoint()).serveBinaryCache(request, response)),
          http2(socket) {
            if (reapi === undefined) socket.destroy()
            else
              reapi()
                // The client may have left while the module was loaded.
                .then((take) => (socket.destroyed ? undefined : take(socket)))
                .catch((error: unknown) => {
                  log.error({ err: error }, 'the Remote Execution API could not be opened')
                  socket.destroy()
                })
          },
          metrics: async () => (await opened?.metrics()) ?? '',
          isMember: (request) => access.isMember(request),
          isForMembers: config.isHttpForMembers,
          failing: () => (opened === undefined ? ['this node is starting'] : failingOf(opened)),
          ownHosts: deps.ownHosts,
          proxied: config.httpUrl,
          allowsPlain: config.endpoint?.allowsPlain === true,
        },
        {
          listen: config.http,
          tls: plane.tls,
          publicTls: certificate && (() => certificate.current),
        },
      ),
    )
    if (config.httpOpen)
      log.warn({ http: config.http }, 'everybody who reaches the HTTP address may read blobs')
  }
  // The server answers other machines over TLS only.
  const urlAt = memoizeLast((host: string, port: number) =>
    urlOf(isLoopback(host) ? 'http' : 'https', { host, port }),
  )
  const url = (): string => {
    const address = server?.address
    return address === undefined ? '' : urlAt(address.host, address.port)
  }
  const withCaches =
    (api: RequestListener, arrival: 'own' | 'shared'): RequestListener =>
    (request, response) => {
      if (request.url?.startsWith(CACHE_PATH) !== true) api(request, response)
      else
        endpoint()
          .then((loaded) => loaded.serveCache(request, response, arrival))
          .catch(() => response.destroy())
    }
  const closing = stack.move()
  return {
    endpointLinks,
    get url() {
      return url()
    },
    get hosts() {
      return server?.hosts ?? []
    },
    get endpoint() {
      return (
        server && config.endpoint && endpointUrlsOf(config, server.address, certificate?.current)
      )
    },
    get keyFingerprint() {
      return certificate?.current.keyFingerprint ?? plane.tls.keyFingerprint
    },
    finishWrites: async () => (await openedEndpoint())?.executed.close(),
    async open(components, socket) {
      opened = components
      ready.resolve(components)
      const listenerProblems = (): string[] => [
        ...(certificate?.problems() ?? []),
        ...(deps.members.trust.registrar ? [] : deps.members.warnings()),
      ]
      const backend = apiBackendOf({
        ...components,
        config,
        web: access,
        sessions,
        http: url,
        listenerProblems,
      })
      const api = closing.use(lazyApi(backend))
      reapi = lazyResource(async () =>
        (await import('./reapi.ts')).openReapi(backend, await endpoint(), {
          ...components,
          uploads,
          outputs,
          endpointLinks,
        }),
      ).get
      web.api = api
      closing.use(await listenOnSocket(withCaches(api.own, 'own'), { path: socket }))
      if (config.sharedSocket !== undefined)
        closing.use(
          await listenOnSocket(withCaches(api.shared, 'shared'), {
            path: config.sharedSocket,
            isShared: true,
            group: config.socketGroup,
          }),
        )
    },
    [Symbol.asyncDispose]: () => closing.disposeAsync(),
  }
}

function endpointUrlsOf(
  { httpUrl, endpoint }: Config,
  { host, port }: HostPort,
  certificate: LoadedCertificate | undefined,
): EndpointUrls {
  const named = { host: certificate?.host ?? host, port }
  const plainUrl = endpoint?.allowsPlain === true ? urlOf('http', named) : undefined
  const url = httpUrl ?? (certificate === undefined ? plainUrl : urlOf('https', named))
  return { ...(url && { url }), ...(plainUrl && { plainUrl }) }
}

/** Returns the node's failing readiness checks. */
function failingOf({ coordinator, spaceMonitor, etcdProblem }: ListenerDeps): string[] {
  // Omit the details: they contain addresses, and this response is public.
  const ofEtcd = etcdProblem() === undefined ? [] : ['etcd stores no changes: see mesh status']
  return [
    ...coordinator.problems(),
    ...ofEtcd,
    ...(spaceMonitor.now.state === 'full' ? [spaceMonitor.now.note] : []),
  ]
}
