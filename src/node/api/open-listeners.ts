/**
 * Opens the node's listeners: the TCP port and the unix sockets. The port is opened first, since the node's record
 * contains its number; until `open` is called with the backends, it responds that the node is starting.
 */
import type { Socket } from 'node:net'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { withLastResult } from '../../base/last-result.ts'
import { onDemand } from '../../base/on-demand.ts'
import type { Random } from '../../base/random.ts'
import type { Signer } from '../../wire/signature.ts'
import type { Config } from '../config/config.ts'
import { isLoopback } from '../config/config-values.ts'
import type { DataPlane } from '../blobs/data-plane.ts'
import type { Members } from '../trust/open-members.ts'
import { apiBackendOf, type ApiParts } from './api-listener.ts'
import { lateApi } from './late-api.ts'
import { openPublic, urlOf, type PublicEndpoint, type PublicServer } from './public-server.ts'
import { listenOnSocket } from './unix-socket.ts'
import { openWebAccess } from './web/access.ts'
import { WebListener } from './web/listener.ts'
import type { ProgramFiles } from './web/program-file.ts'
import { Sessions } from './web/sessions.ts'

export interface ListenersDeps extends Pick<PublicEndpoint, 'cas'> {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly signer: Signer
  readonly plane: DataPlane
  readonly members: Members
  /** Addresses by which other machines reach this one. */
  readonly ownHosts: () => readonly string[]
  /** mesh itself, for machines that have nothing of it. */
  readonly programs: ProgramFiles
}

interface ListenerParts extends Omit<ApiParts, 'web' | 'sessions' | 'http' | 'config'> {
  readonly metrics: () => Promise<string>
}

export interface Listeners extends AsyncDisposable {
  /** The URL by which other machines reach the HTTP server now; empty without a TCP port. */
  readonly url: string
  /** All hosts by which other machines reach the HTTP server. */
  readonly hosts: readonly string[]
  open(parts: ListenerParts, socket: string): Promise<void>
}

/** Throws MESH0103. */
export async function openListeners(deps: ListenersDeps, config: Config): Promise<Listeners> {
  const { clock, random, log, plane, members } = deps
  await using stack = new AsyncDisposableStack()
  let opened: ListenerParts | undefined
  /** Loaded for the first client that speaks it. */
  let reapi: (() => Promise<(socket: Socket) => void>) | undefined
  const { principals, doorkeeper } = members
  const sessions = await Sessions.open({ clock, random, log, principals }, config.data)
  stack.defer(() => sessions.written())
  const access = await openWebAccess({ principals, sessions, random }, { directory: config.data })
  const web = new WebListener({
    clock,
    log,
    access,
    sessions,
    doorkeeper,
    signer: deps.signer,
    server: plane.tls.digest,
    programs: deps.programs,
  })
  let server: PublicServer | undefined
  if (config.http !== undefined) {
    server = stack.use(
      await openPublic(
        {
          clock,
          log,
          gate: plane.gate,
          web,
          cas: deps.cas,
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
          failing: () => (opened === undefined ? ['this node is starting'] : failingOf(opened)),
          ownHosts: deps.ownHosts,
          proxied: config.httpUrl,
        },
        { listen: config.http, tls: plane.tls },
      ),
    )
    if (config.httpOpen)
      log.warn({ http: config.http }, 'everybody who reaches the HTTP address may read blobs')
  }
  // The server answers other machines over TLS only.
  const urlAt = withLastResult((host: string, port: number) =>
    urlOf(isLoopback(host) ? 'http' : 'https', { host, port }),
  )
  const url = (): string => {
    const address = server?.address
    return address === undefined ? '' : urlAt(address.host, address.port)
  }
  const closing = stack.move()
  return {
    get url() {
      return url()
    },
    get hosts() {
      return server?.hosts ?? []
    },
    async open(parts, socket) {
      opened = parts
      const backend = apiBackendOf({ ...parts, config, web: access, sessions, http: url })
      const api = closing.use(lateApi(backend))
      reapi = onDemand(async () => (await import('./reapi.ts')).openReapi(backend)).get
      web.api = api
      closing.use(await listenOnSocket(api.own, { path: socket }))
      if (config.sharedSocket !== undefined)
        closing.use(await listenOnSocket(api.shared, { path: config.sharedSocket, isShared: true }))
    },
    [Symbol.asyncDispose]: () => closing.disposeAsync(),
  }
}

/** Why the node can do less than it should. */
function failingOf({ coordinator, room }: ListenerParts): string[] {
  return [...coordinator.problems(), ...(room.now.state === 'full' ? [room.now.note] : [])]
}
