/**
 * A root that waits for its election. It keeps its port for nodes closed, which is how members tell it from the leader. Its
 * socket lists the roots and makes backups, and its HTTP port answers health checks and has metrics.
 */
import { once } from 'node:events'
import { createServer, type RequestListener, type ServerResponse } from 'node:http'
import { pipeline } from 'node:stream/promises'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import type { DaemonInfoFile } from '../../wire/machines/node-file.ts'
import { ignoreResponseErrors } from '../api/response-errors.ts'
import { listenOnSocket } from '../api/unix-socket.ts'
import type { Config } from '../config/config.ts'
import type { NodeDirectory } from '../process/node-directory.ts'
import { problemDocumentOf } from '../process/problem.ts'
import type { ElectionCandidate } from './candidate.ts'
import { snapshotOf } from './etcd-state.ts'
import { healthOf, rootsView } from './leadership.ts'
import { rootBackup } from './root-backup.ts'
import { rootMetrics } from './root-metrics.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const STANDBY_CONNECTIONS_MAX = 1_024

interface StandbyDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly directory: NodeDirectory
  readonly candidate: ElectionCandidate
}

/** Opens a standby's socket and HTTP port. Throws MESH0103 and MESH0104 if it cannot listen. */
export async function openStandby(
  deps: StandbyDeps,
  config: Config,
): Promise<AsyncDisposable & { readonly ready: DaemonInfoFile }> {
  const { clock, log, directory, candidate } = deps
  const { election, identity, keyspace } = candidate
  const refusal = (): MeshError => {
    const { roots, problems } = rootsView(election)
    const leader = roots.find(({ state }) => state === 'leader')
    const who =
      leader === undefined
        ? 'no root leads now'
        : `${leader.name} leads, at ${leader.addresses.join(' and ')}`
    return new MeshError('MESH0116', `${config.name} is a standby; ${who}`, {
      hints: [...problems, 'mesh root ls works here'],
    })
  }
  const backup = async (response: ServerResponse): Promise<void> => {
    const snapshot = await snapshotOf(keyspace)
    if (election.isBehind) throw refusal()
    log.info('a backup was asked for')
    await pipeline(
      rootBackup(clock, identity, async () => snapshot),
      response,
    )
  }
  const ofSocket: RequestListener = ({ method, url }, response) => {
    if (method === 'GET' && url === pathOf('GET /api/roots'))
      sendJson(response, 200, rootsView(election))
    else if (method === 'POST' && url === pathOf('POST /api/backup'))
      backup(response).catch((error: unknown) => sendProblem(response, error))
    else if (url === '/healthz' || url === '/livez') response.end('ok\n')
    else sendProblem(response, refusal())
  }
  const ofPort: RequestListener = ({ url }, response) => {
    if (url === '/healthz' || url === '/livez') response.end('ok\n')
    else if (url === '/metrics')
      response
        .setHeader('content-type', 'text/plain; charset=utf-8')
        .end(rootMetrics(healthOf(election)))
    else sendJson(response, 503, { ready: false, failing: ['this root is a standby'] })
  }
  await using stack = new AsyncDisposableStack()
  stack.use(await listenOnSocket(ofSocket, { path: directory.socketPath }))
  if (config.http !== undefined && config.http.port !== 0)
    stack.use(await listenOnPort(ofPort, config.http))
  const ready: DaemonInfoFile = {
    v: 1,
    name: config.name,
    peerId: identity.peerId,
    listen: [],
    http: '',
    socket: directory.socketPath,
    pid: process.pid,
    protocols: [],
  }
  await directory.publish(ready)
  const closing = stack.move()
  return { ready, [Symbol.asyncDispose]: () => closing.disposeAsync() }
}

async function listenOnPort(
  listener: RequestListener,
  { host, port }: NonNullable<Config['http']>,
): Promise<Disposable> {
  const server = createServer(ignoreResponseErrors(listener))
  server.maxConnections = STANDBY_CONNECTIONS_MAX
  try {
    // Without a host, Node also works on a machine that has no IPv6.
    await once(server.listen(host === '::' ? { port } : { host, port }), 'listening')
  } catch (error) {
    throw new MeshError('MESH0103', `the HTTP port cannot be used: ${messageOf(error)}`, {
      where: `${host}:${port}`,
    })
  }
  return { [Symbol.dispose]: () => server.close().closeAllConnections() }
}

function sendJson(
  response: ServerResponse,
  status: number,
  value: object,
  type = 'application/json',
): void {
  response.writeHead(status, { 'content-type': type }).end(JSON.stringify(value))
}

function sendProblem(response: ServerResponse, error: unknown): void {
  const problem = problemDocumentOf(error)
  if (response.headersSent) response.destroy()
  else sendJson(response, problem.status, problem, 'application/problem+json')
}
