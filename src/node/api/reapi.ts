/** Remote execution and build events: HTTP/2 on this node's port, for programs on this machine and clients of an endpoint. */
import assert from 'node:assert/strict'
import type { Http2Session } from 'node:http2'
import type { Socket } from 'node:net'
import { hasCode, MeshError } from '../../base/errors.ts'
import { openGrpc, type Call } from '../../gateway/grpc/server.ts'
import { GrpcError, STATUS } from '../../gateway/grpc/status.ts'
import { InvocationBlobs } from '../../gateway/reapi/invocation-blobs.ts'
import { reapiMethods, type ReapiDeps } from '../../gateway/reapi/reapi.ts'
import { fetchSource } from '../../worker/inputs/builtin-fetch.ts'
import { systemOfKernel } from '../../worker/probe/systems.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import { CacheValidityStamp } from '../../wire/api/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { Uploads } from '../../store/uploads.ts'
import type { Endpoint } from './endpoint.ts'
import { gatewayRequestApi, type ApiBackend, type IncomingApiRequest } from './http-server.ts'
import { isForwarded, isOwnUser } from '../trust/local-peer.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { findMissingBlobs } from '../../gateway/reapi/stored-blobs.ts'
import type { ReapiConnection } from '../../gateway/reapi/invocations.ts'
import type { EndpointLinks } from '../caches/endpoint-links.ts'
import type { ApiBackendDeps } from './api-listener.ts'
import type { OutputTreeIndex } from './output-trees.ts'
import { InvocationTracker } from '../../gateway/reapi/invocations.ts'
import { buildEventMethods } from '../../gateway/bes/event-service.ts'
import type { EventSender } from '../../gateway/bes/recording.ts'
import type { Replicator } from '../blobs/replicator.ts'
import type { LazyCaches } from '../caches/lazy-caches.ts'
import { memberSender, tokenSender, type EventSenderDeps } from './event-senders.ts'
import { findUnheld } from '../blobs/find-unheld.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const NO_CALL = { verb: 'POST', path: '/reapi', body: '' } as const

/** Stand-in connection for calls through a proxy. It never closes, so Bazel invocations end by idle timeout. */
const PROXY: ReapiConnection = { destroyed: false, once: () => undefined }

interface ReapiComponents
  extends EventSenderDeps, Pick<ApiBackendDeps, 'signal' | 'blobs' | 'store' | 'promised'> {
  readonly caches: LazyCaches
  readonly replicator: Replicator
  readonly uploads: Uploads
  readonly outputs: OutputTreeIndex
  readonly endpointLinks: EndpointLinks
}

/** Returns a version string that changes whenever this node's cached results may have become stale. */
async function cacheStampOf(backend: ApiBackend): Promise<string> {
  const by = backend.askerOf(
    { request: { headers: {} }, by: 'own' },
    { ...NO_CALL, route: '', needs: 'look' },
  )
  const path = pathOf('GET /api/cache-stamp')
  const answer = await backend.answer({ verb: 'GET', path, body: '', by })
  return parseWith(CacheValidityStamp, parseApiResponse(answer), 'cache stamp').stamp
}

const connectionOf = ({ headers, session }: Pick<Call, 'headers' | 'session'>): ReapiConnection =>
  isForwarded({ headers }) ? PROXY : session

export function openReapi(
  backend: ApiBackend,
  endpoint: Endpoint,
  components: ReapiComponents,
): (socket: Socket) => void {
  const { uploads, outputs, endpointLinks, self, signal: lifetime } = components
  const { clock, random, store } = backend.nix()
  const own = new WeakMap<Http2Session, Promise<boolean>>()
  /** Resolves the call's credentials. Returns undefined for a cache-only token. */
  const incoming = async (
    { headers, session }: Call,
    flag = '--remote_header',
  ): Promise<IncomingApiRequest | undefined> => {
    endpoint.checkReach(session.socket)
    if (headers.authorization !== undefined) {
      const ofMember = await endpoint.asMember(headers, session.socket)
      return ofMember && { request: { headers: ofMember }, by: 'tcp' }
    }
    if (!endpoint.isEnabled && !isForwarded({ headers })) {
      const isOwn = own.getOrInsertComputed(session, () => isOwnUser(session.socket))
      if (await isOwn) return { request: { headers }, by: 'own' }
    }
    const reason = endpoint.isEnabled
      ? 'this node is an endpoint'
      : 'this program is of another user, or runs in a sandbox'
    throw new GrpcError(
      STATUS.unauthenticated,
      `${reason}: show a token, as in ${flag}=authorization="Bearer ..."; mesh token pass prints one`,
    )
  }
  const admit: ReapiDeps['admit'] = async (call, needs) => {
    const { headers, session } = call
    const { socket } = session
    const credential = endpoint.credentialIn(headers) ?? { kind: 'socket', isShared: false }
    let from: IncomingApiRequest | undefined
    try {
      from = await incoming(call)
    } catch (error) {
      // A token that cannot be verified right now only gets cache misses.
      const isPassing = error instanceof MeshError && hasCode(error, 'MESH0120', 'MESH0605')
      if (credential.kind !== 'token' || !isPassing) throw error
      return { client: undefined, unverified: error, cacheNamed: () => Promise.reject(error) }
    }
    if (from === undefined)
      return { client: undefined, cacheNamed: (name) => endpoint.open(name, credential, socket) }
    const by = backend.askerOf(from, { ...NO_CALL, route: String(headers[':path']), needs })
    const cacheNamed = (name: string) => endpoint.openInstance(name, credential, socket)
    return {
      client: {
        cacheNamed,
        user: by.principal?.user ?? '',
        requests: gatewayRequestApi(backend, from, by),
        headers,
        connection: connectionOf({ headers, session }),
        isRemote: endpoint.isEnabled,
      },
      cacheNamed,
    }
  }
  const fetchOutputs = async (refs: readonly BlobRef[]): Promise<boolean> =>
    outputs.fetch(refs, ({ digest, size }) =>
      backend.obtain(digest, { size, isTree: true }, lifetime),
    )
  const gather = async (refs: readonly BlobRef[]): Promise<boolean> => {
    const gotSome = endpoint.isEnabled && (await endpoint.gather(refs))
    const rest = gotSome ? await findMissingBlobs(store, refs) : refs
    // Check that fewer blobs are missing now: fetching an output tree may succeed without supplying any of them.
    const gotOutputs =
      (await fetchOutputs(rest)) && (await findMissingBlobs(store, rest)).length < rest.length
    return gotSome || gotOutputs
  }
  const senderOf = async (call: Call): Promise<EventSender> => {
    const { headers } = call
    const from = await incoming(call, '--bes_header')
    if (from !== undefined)
      return memberSender(
        components,
        backend.askerOf(from, { ...NO_CALL, route: String(headers[':path']), needs: 'submit' }),
      )
    const credential = endpoint.credentialIn(headers)
    assert(credential?.kind === 'token')
    const caches = await components.caches.get()
    const { user } = await caches.access.identify(credential)
    return tokenSender(components, {
      user,
      token: credential.text,
      open: (name) => caches.open(name, credential),
    })
  }
  const invocations = new InvocationTracker({
    clock,
    random,
    endpointId: endpoint.isEnabled ? self().peerId : undefined,
  })
  const eventMethods = buildEventMethods({
    clock,
    random,
    store,
    log: backend.log,
    signal: lifetime,
    admit: (call) =>
      senderOf(call).catch((error: unknown) => {
        if (hasCode(error, 'MESH0120', 'MESH0605')) return undefined
        throw error
      }),
    async fetch(refs) {
      await gather(await findMissingBlobs(store, refs))
      const missing = new Set(await findMissingBlobs(store, refs))
      return refs.filter((ref) => !missing.has(ref))
    },
    flushReports: (title) => invocations.flushReports(title),
    replicate: ({ digest, size }) =>
      components.replicator.add('log', [{ kind: 'dir', digest, size }]),
  })
  const methods = reapiMethods({
    clock,
    random,
    store,
    uploads,
    executed: endpoint.executed,
    system: systemOfKernel(),
    async obtain(digest, options, signal) {
      const { size, isTree } = options
      const isGathered =
        size !== undefined &&
        !isTree &&
        ((await endpoint.gather([{ digest, size }])) || (await fetchOutputs([{ digest, size }])))
      return isGathered || (await backend.obtain(digest, options, signal)) !== undefined
    },
    gather,
    remote: {
      obtainFromTree: (...args) => components.blobs.obtainFromTree(...args),
      findUnheld: (...args) => findUnheld({ clock, blobs: components.blobs }, ...args),
    },
    onOutputs: (tree, refs) => outputs.add(tree, refs),
    invocations,
    invocationBlobs: new InvocationBlobs(clock, components.promised),
    connectionOf,
    onGone: (listener) => void components.store.onGone(listener),
    watchers: {
      share: (countOf) => endpointLinks.handle('watchers', ({ operation }) => countOf(operation)),
      areElsewhere: async (operation) =>
        (await endpointLinks.callAll({ kind: 'watchers', operation })).some((count) => count > 0),
    },
    obtainAll: (entries, signal) => backend.obtainAll(entries, signal),
    cacheStamp: () => cacheStampOf(backend),
    async fetch(urls, path, signal) {
      const options = { urls, mirrors: [], sha256: undefined, path, signal }
      const end = await fetchSource({ clock }, options, () => undefined)
      return end.kind === 'fetched' ? undefined : end.message
    },
    admit,
  })
  return openGrpc({ log: backend.log }, new Map([...methods, ...eventMethods]))
}
