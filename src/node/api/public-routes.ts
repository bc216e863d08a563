/**
 * The routes of the public port, each with its access rule. A request is looked up by its first path segment, so the
 * order of the rows means nothing. A request that no row takes is for the web listener, a binary cache or the blobs.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { READ_ONLY_MESSAGE } from '../../store/http-routes.ts'
import { CACHE_PATH } from '../../wire/caches/caches.ts'
import type { Delegation } from '../../wire/trust/delegation.ts'
import { JOB_STREAM_PATH } from '../../wire/work/job-messages.ts'
import {
  anyone,
  binaryCacheReaders,
  blobReaders,
  delegatedClients,
  handlerChecksToken,
  handlerChecksTokenOrLocalUser,
  isPassedOn,
  isRefusal,
  isStranger,
  noStrangers,
  webClients,
  webClientsButNoStrangers,
  type AccessRule,
} from './public-access.ts'
import type { PublicCall, PublicRouteDeps } from './public-call.ts'
import { pathOf } from './web/listener.ts'
import { isBuildLogPath } from './web/pages.ts'
import { INSTALL_PATH } from './web/mesh-executables.ts'

/** Pattern of the metric lines that contain a cache name. */
const NAMED_SERIES = /^\w+\{(?:.*,)?cache=".*\n/gm

interface Route<Caller = unknown> {
  /** Whether the route is for this request to its path. */
  readonly takes: (call: PublicCall) => boolean
  readonly access: AccessRule<Caller>
  serve(call: PublicCall, caller: Caller): Promise<void> | void
}

/** Checks that the handler takes what the rule says about the caller. */
const route = <Caller>(
  takes: Route['takes'],
  access: AccessRule<Caller>,
  serve: (call: PublicCall, caller: Caller) => Promise<void> | void,
): Route => ({ takes, access, serve })

const always = (): boolean => true
const isPost = ({ request }: PublicCall): boolean => request.method === 'POST'
const hasCaches = ({ deps }: PublicCall): boolean => deps.cache !== undefined
/** Whether it is a GET that no web page has sent, as from a load balancer or Prometheus. */
const isProbe = ({ request }: PublicCall): boolean =>
  request.method === 'GET' && request.headers.origin === undefined
/** A stranger is told of the missing token, whatever the method. */
const asksMetrics = (call: PublicCall): boolean => isProbe(call) || isStranger(call)
/** Whether it is a read of an endpoint's binary cache, which needs a token unless blobs are open to all. */
const isGuardedRead = ({ deps, request, path }: PublicCall): boolean =>
  deps.binaryCache !== undefined &&
  !deps.gate.isOpen &&
  request.method !== 'PUT' &&
  !isBuildLogPath(path)

/** A key is one path segment. If it ends with a slash, it stands for all paths below it. */
// oxfmt-ignore
const ROUTES: ReadonlyMap<string, Route> = new Map([
  ['/healthz',      route(isProbe,       anyone,                        sendHealth)],
  ['/livez',        route(isProbe,       anyone,                        sendHealth)],
  ['/readyz',       route(isProbe,       anyone,                        sendReadiness)],
  ['/metrics',      route(asksMetrics,   noStrangers,                   sendMetrics)],
  [INSTALL_PATH,    route(always,        webClientsButNoStrangers,      serveWeb)],
  [JOB_STREAM_PATH, route(isPost,        delegatedClients,              openJobStream)],
  [CACHE_PATH,      route(hasCaches,     handlerChecksTokenOrLocalUser, serveCache)],
  ['/nix/',         route(isGuardedRead, handlerChecksToken,            serveBinaryCache)],
  ['/guix/',        route(isGuardedRead, handlerChecksToken,            serveBinaryCache)],
])
/** Pages, logins, the API, logs, uploads of Nix, and whatever else a user sends with credentials. */
const WEB = route(({ deps, request }) => deps.web.isFor(request), webClients, serveWeb)
/** Reads of a binary cache that need no token. An endpoint's have a row above, unless they are open to all. */
const BINARY_CACHE = route(
  ({ path }) => /^\/(?:nix|guix)\//.test(path),
  binaryCacheReaders,
  serveBlobs,
)
const BLOBS = route(always, blobReaders, serveBlobs)

export async function answerPublicRequest(
  deps: PublicRouteDeps,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const path = pathOf(request)
  const call = { deps, request, response, path }
  const slashAt = path.indexOf('/', 1)
  const listed = ROUTES.get(slashAt === -1 ? path : path.slice(0, slashAt + 1))
  const chosen = [listed, WEB, BINARY_CACHE].find((one) => one?.takes(call)) ?? BLOBS
  const verdict = await chosen.access(call)
  if (isRefusal(verdict)) plain(response, verdict.status, `${verdict.text}\n`, verdict.headers)
  else await chosen.serve(call, verdict)
}

function sendHealth({ response }: PublicCall): void {
  plain(response, 200, 'ok\n')
}

function sendReadiness(call: PublicCall): void {
  const failing = call.deps.failing()
  const ready = failing.length === 0
  const text = JSON.stringify({ ready, failing: isStranger(call) ? [] : failing })
  plain(call.response, ready ? 200 : 503, `${text}\n`)
}

async function sendMetrics(call: PublicCall): Promise<void> {
  const { deps, request, response } = call
  const text = await deps.metrics()
  const hasNames = !isPassedOn(call) || deps.isMember?.(request) === true
  plain(response, 200, hasNames ? text : text.replaceAll(NAMED_SERIES, ''))
}

function openJobStream({ deps, response }: PublicCall, client: Delegation): void {
  if (deps.acceptJobs?.(client, response) !== true)
    plain(response, 503, 'this node takes no job stream now; send the jobs through your node\n')
}

function serveCache(
  { deps, request, response }: PublicCall,
  caller: { readonly mayBeLocal: boolean },
): Promise<void> | undefined {
  return deps.cache?.(request, response, caller)
}

function serveBinaryCache({ deps, request, response }: PublicCall): Promise<void> | undefined {
  return deps.binaryCache?.(request, response)
}

function serveWeb({ deps, request, response }: PublicCall): Promise<void> {
  return deps.web.serve(request, response)
}

async function serveBlobs({ deps, request, response }: PublicCall): Promise<void> {
  if (await deps.cas(request, response)) return
  if (request.method === 'GET') plain(response, 404, 'not found\n')
  else plain(response, 405, `${READ_ONLY_MESSAGE}\n`)
}

function plain(
  response: ServerResponse,
  status: number,
  text: string,
  headers: Readonly<Record<string, string>> = {},
): void {
  response.writeHead(status, {
    'content-type': 'text/plain; charset=utf-8',
    'cache-control': 'no-store',
    ...headers,
  })
  response.end(text)
}
