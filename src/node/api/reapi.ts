/** The Remote Execution API listener: HTTP/2 on this node's port, for programs on this machine. */
import type { Http2Session } from 'node:http2'
import type { Socket } from 'node:net'
import * as z from 'zod'
import { openGrpc, type Call } from '../../gateway/grpc/server.ts'
import { GrpcError, STATUS } from '../../gateway/grpc/status.ts'
import { reapiMethods } from '../../gateway/reapi/reapi.ts'
import { fetchSource } from '../../build/inputs/builtin-fetch.ts'
import { systemOfKernel } from '../../build/probe/systems.ts'
import { answered } from '../../wire/answered.ts'
import { CacheStamp, NodeView } from '../../wire/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { isPrivate } from '../blobs/gate.ts'
import { requestsOf, type ApiBackend, type Incoming } from './http-server.ts'
import { isForwarded, isOwnPeer } from './local-peer.ts'
import type { ApiAnswer } from '../../wire/work-messages.ts'

const NO_CALL = { verb: 'POST', path: '/reapi', body: '' } as const

/** Changes whenever a result that this node remembers may be stale. */
async function cacheStampOf(backend: ApiBackend): Promise<string> {
  const by = backend.askerOf(
    { request: { headers: {} }, by: 'own' },
    { ...NO_CALL, route: '', needs: 'look' },
  )
  const ask = (path: string): Promise<ApiAnswer> =>
    backend.answer({ verb: 'GET', path, body: '', by })
  const answer = await ask('/api/cache-stamp')
  if (answer.status !== 404) return parseWith(CacheStamp, answered(answer), 'cache stamp').stamp
  // An older root has no stamp: the userlands of its nodes stand for it.
  const nodes = parseWith(z.array(NodeView), answered(await ask('/api/nodes')), 'nodes')
  const bases = nodes.flatMap(({ environments }) => environments.map(({ base }) => base))
  return [...new Set(bases)].toSorted().join()
}

export function openReapi(backend: ApiBackend): (socket: Socket) => void {
  const { clock, random, store } = backend.nix()
  const own = new WeakMap<Http2Session, Promise<boolean>>()
  const incoming = async ({
    headers,
    session,
  }: Pick<Call, 'headers' | 'session'>): Promise<Incoming> => {
    if (!isPrivate(session.socket))
      throw new GrpcError(
        STATUS.permissionDenied,
        'builds are taken from programs of this machine: use the node of your own machine',
      )
    if (headers.authorization !== undefined) return { request: { headers }, by: 'tcp' }
    const isOwn = own.get(session) ?? isOwnPeer(session.socket)
    own.set(session, isOwn)
    if (!isForwarded({ headers }) && (await isOwn)) return { request: { headers }, by: 'own' }
    throw new GrpcError(
      STATUS.unauthenticated,
      'this program is of another user: show a token, as in --remote_header=authorization="Bearer ..."; mesh token pass prints one',
    )
  }
  return openGrpc(
    { log: backend.log },
    reapiMethods({
      clock,
      random,
      store,
      system: systemOfKernel(),
      obtain: (digest, options, signal) => backend.obtain(digest, options, signal),
      obtainAll: (entries, signal) => backend.obtainAll(entries, signal),
      cacheStamp: () => cacheStampOf(backend),
      async fetch(urls, path, signal) {
        const options = { urls, mirrors: [], sha256: undefined, path, signal }
        const end = await fetchSource({ clock }, options, () => undefined)
        return end.kind === 'fetched' ? undefined : end.message
      },
      async admit(call, needs) {
        const from = await incoming(call)
        const by = backend.askerOf(from, {
          ...NO_CALL,
          route: String(call.headers[':path']),
          needs,
        })
        return {
          user: by.principal?.user ?? '',
          requests: requestsOf(backend, from, by),
          headers: call.headers,
          connection: call.session,
        }
      },
    }),
  )
}
