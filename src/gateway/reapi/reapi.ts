/** The node's Remote Execution API server, for Bazel and compatible clients. */
import assert from 'node:assert/strict'
import { hasCode, MeshError } from '../../base/errors.ts'
import type { NamedCacheHandle } from '../cache/open-cache.ts'
import type { Uploads } from '../../store/uploads.ts'
import { encode, Message, set } from '../grpc/protobuf.ts'
import type { Call, Method } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { readUnaryRequest, unary } from '../grpc/unary.ts'
import {
  findUnavailableBlobs,
  CAS_BATCH_BYTES_MAX,
  blobMethods,
  readWholeBlob,
  type ClientCasAccess,
} from './blob-methods.ts'
import { downloadMethods, type DownloadDeps } from './downloads.ts'
import {
  ExecutionService,
  operationMessage,
  type ReapiClient,
  type ExecutionDeps,
} from './execution.ts'
import {
  REAPI_PACKAGE,
  INSTANCE_NAME_FIELD,
  OPERATIONS_SERVICE,
  blobRefOfDigest,
  SHA256,
  requireSha256,
} from './messages.ts'
import type { BuildBlobs } from '../promised-blobs.ts'
import { asFiles, withPromises } from './invocation-blobs.ts'
import type { ReapiConnection } from './invocations.ts'
import type { EncodedActionResult } from './local-result-cache.ts'
import { listReferencedBlobs } from './named-blobs.ts'
import { parseClientMetadata } from './request-metadata.ts'
import { cacheScopedCas, findResult } from './named-cache.ts'
import { CACHE_METHODS, METHOD_RIGHTS } from './method-rights.ts'
import type { OperationName } from '../../wire/trust/roles.ts'
import { putResult } from '../cache/bazel-results.ts'
import { readStoredMessage } from './stored-blobs.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import * as proto from './fields.ts'

/** The range of supported API versions. Clients reject a server whose range does not overlap theirs. */
const LOW = encode(set(proto.SEM_VER.major, 2))
const HIGH = encode(set(proto.SEM_VER.major, 2), set(proto.SEM_VER.minor, 3))
/** The `SymlinkAbsolutePathStrategy` value that allows absolute link targets. */
const SYMLINKS_ALLOWED = 2

/** The authenticated caller of a gRPC method. */
interface Admitted {
  /** Undefined for the holder of a token that is only for named caches. */
  readonly client: ReapiClient | undefined
  /** Why the caller's token cannot be verified right now. It might grant more permissions. */
  readonly unverified?: MeshError
  /** Opens a named cache; for a member, undefined if there is none. Throws if the caller may not read it. */
  readonly cacheNamed: (instance: string) => Promise<NamedCacheHandle | undefined>
}

export interface ReapiDeps extends ExecutionDeps, Pick<DownloadDeps, 'fetch'> {
  /** Authenticates and authorizes a call. Rejects if the caller is unknown or lacks the permission. */
  readonly admit: (call: Call, needs: OperationName) => Promise<Admitted>
  readonly uploads: Uploads
  readonly connectionOf: (call: Call) => ReapiConnection
  /** Subscribes to removals from the store. */
  readonly onGone: (listener: () => void) => void
}

export function reapiMethods(deps: ReapiDeps): Map<string, Method> {
  const { store, uploads } = deps
  const executions = new ExecutionService(deps)
  deps.onGone(() => executions.forgetConversions())
  const promises = new WeakMap<Call, BuildBlobs>()
  const promisesOf = (call: Call): BuildBlobs => {
    const blobs =
      promises.get(call) ??
      deps.invocationBlobs.enter(
        parseClientMetadata(call.headers).invocation,
        deps.connectionOf(call),
      )
    promises.set(call, blobs)
    return blobs
  }
  const callers = new WeakMap<Call, Admitted>()
  const admittedOf = (call: Call): Admitted => {
    const admitted = callers.get(call)
    assert(admitted !== undefined)
    return admitted
  }
  const clientOf = (call: Call): ReapiClient => {
    const { client } = admittedOf(call)
    assert(client !== undefined)
    return client
  }
  /** Downloads the deferred outputs among the blobs. Returns whether there were any. */
  const download = async (call: Call, refs: readonly BlobRef[]): Promise<boolean> => {
    const deferred = [...(await executions.deferred.among(refs))]
    await executions.deferred.download(
      deferred,
      async (producer) => {
        const { client } = await deps.admit(call, 'submit')
        if (client !== undefined) await executions.rerun(producer, client, call.signal)
      },
      call.signal,
    )
    return deferred.length > 0
  }
  const memberCas = (call: Call): ClientCasAccess => ({
    store,
    gather: (refs) => deps.gather(refs),
    findDeferred: (absent) => executions.deferred.among(absent),
    obtain: async (digest, options, signal) =>
      (await download(call, [{ digest, size: options.size ?? 0 }]))
        ? store.has(digest)
        : deps.obtain(digest, options, signal),
  })
  const nameIn = (request: Message): string => request.get(proto.GET_OPERATION_REQUEST.name)
  const methods: [string, Method][] = [
    [
      `/${REAPI_PACKAGE}.Capabilities/GetCapabilities`,
      unary(async (request, call) => {
        const { client, unverified, cacheNamed } = admittedOf(call)
        await cacheNamed(request.get(INSTANCE_NAME_FIELD)).catch(unlessDenied)
        return capabilities({ mayExecute: (client ?? unverified) !== undefined })
      }),
    ],
    [
      `/${REAPI_PACKAGE}.ActionCache/GetActionResult`,
      unary(async (request, call) => {
        const { digest } = blobRefOfDigest(
          requireSha256(request, proto.GET_ACTION_RESULT_REQUEST).get(
            proto.GET_ACTION_RESULT_REQUEST.actionDigest,
          ),
        )
        const { client, cacheNamed } = admittedOf(call)
        const cache = await cacheNamed(request.get(INSTANCE_NAME_FIELD)).catch(unlessDenied)
        const countHit = client && executions.lookedUp(client)
        const { isAsciiOnly } = parseClientMetadata(call.headers)
        const built = await builtResult(deps, executions, digest, {
          cache,
          isAsciiOnly,
          user: client?.user,
          signal: call.signal,
        })
        if (built !== undefined) countHit?.()
        const { bytes, refs = [] } =
          built ?? (cache && (await findResult({ store, cache }, digest))) ?? {}
        promisesOf(call).promise(asFiles(refs))
        cache?.count('bazel', bytes ? { hits: 1, readBytes: bytes.byteLength } : { misses: 1 })
        if (bytes !== undefined) return bytes
        // The mesh's action cache may still have the result; Execute checks that.
        throw new GrpcError(STATUS.notFound, `the action cache has no result for ${digest}`)
      }),
    ],
    [
      `/${REAPI_PACKAGE}.ActionCache/UpdateActionResult`,
      unary(async (request, call) => {
        const { digest } = blobRefOfDigest(
          requireSha256(request, proto.UPDATE_ACTION_RESULT_REQUEST).get(
            proto.UPDATE_ACTION_RESULT_REQUEST.actionDigest,
          ),
        )
        const result =
          request.get(proto.UPDATE_ACTION_RESULT_REQUEST.actionResult) ?? new Message(encode())
        const { client, cacheNamed } = admittedOf(call)
        const cache = await cacheNamed(request.get(INSTANCE_NAME_FIELD))
        // Check that a member's outputs are in the store. A client with only a cache token has put them in the cache.
        const refs =
          client === undefined
            ? []
            : await listReferencedBlobs(result, (ref) => readWholeBlob(deps, ref, call.signal))
        await download(call, refs)
        if ((await findUnavailableBlobs(deps, refs)).length > 0)
          throw new GrpcError(STATUS.failedPrecondition, 'the result names blobs that are missing')
        // Copy the bytes: a subarray would keep the connection's whole read buffer in memory.
        const bytes = new Uint8Array(result.encoded)
        if (result.get(proto.ACTION_RESULT.exitCode) !== 0) return bytes
        if (cache !== undefined) await putResult({ store, cache }, `ac/${digest}`, { bytes, refs })
        else
          executions.resultCache.add(
            digest,
            { bytes, refs },
            {
              isAsciiOnly: parseClientMetadata(call.headers).isAsciiOnly,
              user: clientOf(call).user,
            },
          )
        return bytes
      }),
    ],
    [
      `/${REAPI_PACKAGE}.Execution/Execute`,
      async function* execute(call) {
        const request = requireSha256(await readUnaryRequest(call), proto.EXECUTE_REQUEST)
        const client = clientOf(call)
        yield* executions.watch(executions.begin(request, client), call.signal, client)
      },
    ],
    [
      `/${REAPI_PACKAGE}.Execution/WaitExecution`,
      async function* wait(call) {
        const client = clientOf(call)
        const operation = await executions.find(nameIn(await readUnaryRequest(call)), client)
        yield* executions.watch(operation, call.signal, client)
      },
    ],
    [
      `/${OPERATIONS_SERVICE}/GetOperation`,
      unary(async (request, call) =>
        operationMessage(await executions.find(nameIn(request), clientOf(call))),
      ),
    ],
    [
      `/${OPERATIONS_SERVICE}/CancelOperation`,
      unary(async (request, call) => {
        await executions.cancel(nameIn(request), clientOf(call))
        return encode()
      }),
    ],
    ...blobMethods(async (call, instance) => {
      const { client, cacheNamed } = admittedOf(call)
      if (client !== undefined) return withPromises(memberCas(call), () => promisesOf(call))
      const cache = await cacheNamed(instance)
      assert(cache !== undefined)
      return withPromises(cacheScopedCas({ store, cache }), () => promisesOf(call))
    }, uploads),
    ...downloadMethods({ ...deps, clientOf }),
  ]
  return new Map(
    methods.map(([path, method]) => {
      const name = path.slice(path.lastIndexOf('/') + 1)
      const needs = METHOD_RIGHTS[name]
      assert(needs !== undefined, `${path} has no rule`)
      const checked: Method = async function* (call) {
        const admitted = await deps.admit(call, needs)
        if (admitted.client === undefined && !CACHE_METHODS.has(name))
          throw (
            admitted.unverified ??
            new MeshError('MESH0603', `this token is only for caches, and ${name} needs more`, {
              hints: ['use --remote_cache, or a token of a member: mesh token pass'],
            })
          )
        callers.set(call, admitted)
        try {
          yield* method(call)
        } finally {
          promises.get(call)?.[Symbol.dispose]()
        }
      }
      return [path, checked]
    }),
  )
}

/** Looks up an executed result in the named cache and then, for members, in this node's memory. */
async function builtResult(
  { store, executed }: ReapiDeps,
  { resultCache, deferred }: ExecutionService,
  action: Digest,
  {
    cache,
    isAsciiOnly,
    user,
    signal,
  }: {
    readonly signal: AbortSignal
    readonly cache: NamedCacheHandle | undefined
    readonly isAsciiOnly: boolean
    readonly user: string | undefined
  },
): Promise<EncodedActionResult | undefined> {
  // A result that goes into a named cache needs its files here.
  const areHeld = async (refs: readonly BlobRef[]): Promise<boolean> =>
    cache?.mayWrite !== true && deferred.areHeld(refs, signal)
  const remembered = async (): Promise<EncodedActionResult | undefined> => {
    const result =
      user === undefined
        ? undefined
        : await resultCache.find(action, { isAsciiOnly, user }, areHeld)
    if (result !== undefined) await executed.add(cache, action, result)
    return result
  }
  const blob =
    cache && (await executed.find(cache, action, { isAsciiOnly, mayExecute: user !== undefined }))
  const bytes = blob && (await readStoredMessage(store, blob))
  return (blob && bytes && { bytes, refs: blob.refs }) ?? (await remembered())
}

/** Ignores cache outages, which must not fail a build, but rethrows authentication and permission errors. */
function unlessDenied(error: unknown): undefined {
  if (hasCode(error, 'MESH0603', 'MESH0607')) throw error
  return undefined
}

function capabilities({ mayExecute }: { readonly mayExecute: boolean }): Uint8Array {
  const range = encode(
    set(proto.PRIORITY_CAPABILITIES_PRIORITY_RANGE.minPriority, -50),
    set(proto.PRIORITY_CAPABILITIES_PRIORITY_RANGE.maxPriority, 50),
  )
  const priority = encode(set(proto.PRIORITY_CAPABILITIES.priorities, [range]))
  const cache = encode(
    set(proto.CACHE_CAPABILITIES.digestFunctions, [SHA256]),
    // Bazel 4 fails its build if it is told that it may not write, but survives each refused write.
    set(
      proto.CACHE_CAPABILITIES.actionCacheUpdateCapabilities,
      encode(set(proto.ACTION_CACHE_UPDATE_CAPABILITIES.updateEnabled, true)),
    ),
    set(proto.CACHE_CAPABILITIES.cachePriorityCapabilities, priority),
    set(proto.CACHE_CAPABILITIES.maxBatchTotalSizeBytes, CAS_BATCH_BYTES_MAX),
    set(proto.CACHE_CAPABILITIES.symlinkAbsolutePathStrategy, SYMLINKS_ALLOWED),
    set(proto.CACHE_CAPABILITIES.supportedCompressors, [proto.COMPRESSOR.zstd]),
    set(proto.CACHE_CAPABILITIES.supportedBatchUpdateCompressors, [proto.COMPRESSOR.zstd]),
  )
  const execution = encode(
    set(proto.EXECUTION_CAPABILITIES.digestFunction, SHA256),
    set(proto.EXECUTION_CAPABILITIES.execEnabled, mayExecute),
    set(proto.EXECUTION_CAPABILITIES.executionPriorityCapabilities, priority),
    set(proto.EXECUTION_CAPABILITIES.digestFunctions, [SHA256]),
  )
  return encode(
    set(proto.SERVER_CAPABILITIES.cacheCapabilities, cache),
    set(proto.SERVER_CAPABILITIES.executionCapabilities, execution),
    set(proto.SERVER_CAPABILITIES.lowApiVersion, LOW),
    set(proto.SERVER_CAPABILITIES.highApiVersion, HIGH),
  )
}
