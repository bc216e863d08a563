/** The Remote Execution API of a node: what Bazel and its kin speak. */
import assert from 'node:assert/strict'
import { encode, Message, set } from '../grpc/protobuf.ts'
import type { Call, Method } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { requestOf, unary } from '../grpc/unary.ts'
import { BLOBS_BYTES_MAX, blobMethods, readWhole } from './blob-methods.ts'
import { downloadMethods, type DownloadDeps } from './downloads.ts'
import { Executions, operationMessage, type Client, type ExecutionDeps } from './execution.ts'
import {
  ACTION_RESULT,
  API,
  CACHE_CAPABILITIES,
  CAPABILITIES,
  COMPRESSOR,
  EXECUTE,
  EXECUTION_CAPABILITIES,
  GET_ACTION_RESULT,
  OPERATION_NAME,
  OPERATIONS,
  PRIORITY_CAPABILITIES,
  PRIORITY_RANGE,
  refOf,
  SHA256,
  UPDATE_ACTION_RESULT,
  UPDATE_CAPABILITIES,
  VERSION,
  withSha256,
} from './messages.ts'
import { blobsNamedBy } from './named-blobs.ts'
import { callerOf } from './request-metadata.ts'
import { METHOD_RIGHTS } from './method-rights.ts'
import type { OperationName } from '../../wire/trust/roles.ts'

/** Versions of the API: clients refuse a server that is for none of theirs. */
const LOW = encode(set(VERSION.major, 2))
const HIGH = encode(set(VERSION.major, 2), set(VERSION.minor, 3))
/** Absolute targets of links are taken as they are. */
const SYMLINKS_ALLOWED = 2

export interface ReapiDeps extends ExecutionDeps, Pick<DownloadDeps, 'fetch'> {
  /** Rejects for a client that lacks the right. */
  readonly admit: (call: Call, needs: OperationName) => Promise<Client>
}

export function reapiMethods(deps: ReapiDeps): Map<string, Method> {
  const executions = new Executions(deps)
  const clients = new WeakMap<Call, Client>()
  const clientOf = (call: Call): Client => {
    const client = clients.get(call)
    assert(client !== undefined)
    return client
  }
  const nameIn = (request: Message): string => request.get(OPERATION_NAME.name)
  const methods: [string, Method][] = [
    [`/${API}.Capabilities/GetCapabilities`, unary(async () => capabilities())],
    [
      `/${API}.ActionCache/GetActionResult`,
      unary(async (request, call) => {
        const { digest } = refOf(
          withSha256(request, GET_ACTION_RESULT).get(GET_ACTION_RESULT.action),
        )
        const result = await executions.cached(digest, clientOf(call))
        if (result !== undefined) return result
        // The mesh may have it all the same, which is found out when the action is to run.
        throw new GrpcError(STATUS.notFound, `the action cache has no result for ${digest}`)
      }),
    ],
    [
      `/${API}.ActionCache/UpdateActionResult`,
      unary(async (request, call) => {
        const { digest } = refOf(
          withSha256(request, UPDATE_ACTION_RESULT).get(UPDATE_ACTION_RESULT.action),
        )
        const result = request.get(UPDATE_ACTION_RESULT.result) ?? new Message(encode())
        const refs = await blobsNamedBy(result, (ref) => readWhole(deps, ref, call.signal))
        if (!(await executions.known.areHere(refs)))
          throw new GrpcError(STATUS.failedPrecondition, 'the result names blobs that are missing')
        const { user } = clientOf(call)
        if (result.get(ACTION_RESULT.exitCode) === 0)
          await executions.known.add(
            digest,
            { bytes: result.encoded, refs },
            { text: callerOf(call.headers).text, user },
          )
        return result.encoded
      }),
    ],
    [
      `/${API}.Execution/Execute`,
      async function* execute(call) {
        const request = withSha256(await requestOf(call), EXECUTE)
        const client = clientOf(call)
        yield* executions.watch(executions.begin(request, client), call.signal, client)
      },
    ],
    [
      `/${API}.Execution/WaitExecution`,
      async function* wait(call) {
        const client = clientOf(call)
        const operation = await executions.find(nameIn(await requestOf(call)), client)
        yield* executions.watch(operation, call.signal, client)
      },
    ],
    [
      `/${OPERATIONS}/GetOperation`,
      unary(async (request, call) =>
        operationMessage(await executions.find(nameIn(request), clientOf(call))),
      ),
    ],
    [
      `/${OPERATIONS}/CancelOperation`,
      unary(async (request, call) => {
        await executions.cancel(nameIn(request), clientOf(call))
        return encode()
      }),
    ],
    ...blobMethods({ ...deps, told: executions.told }),
    ...downloadMethods({ ...deps, clientOf }),
  ]
  return new Map(
    methods.map(([path, method]) => {
      const needs = METHOD_RIGHTS[path.slice(path.lastIndexOf('/') + 1)]
      assert(needs !== undefined, `${path} has no rule`)
      const admitted: Method = async function* (call) {
        clients.set(call, await deps.admit(call, needs))
        yield* method(call)
      }
      return [path, admitted]
    }),
  )
}

function capabilities(): Uint8Array {
  const range = encode(set(PRIORITY_RANGE.min, -50), set(PRIORITY_RANGE.max, 50))
  const priority = encode(set(PRIORITY_CAPABILITIES.ranges, [range]))
  const cache = encode(
    set(CACHE_CAPABILITIES.digestFunction, SHA256),
    set(CACHE_CAPABILITIES.update, encode(set(UPDATE_CAPABILITIES.isEnabled, true))),
    set(CACHE_CAPABILITIES.priority, priority),
    set(CACHE_CAPABILITIES.batchBytesMax, BLOBS_BYTES_MAX),
    set(CACHE_CAPABILITIES.absoluteSymlinks, SYMLINKS_ALLOWED),
    set(CACHE_CAPABILITIES.compressor, COMPRESSOR.zstd),
    set(CACHE_CAPABILITIES.batchCompressor, COMPRESSOR.zstd),
  )
  const execution = encode(
    set(EXECUTION_CAPABILITIES.digestFunction, SHA256),
    set(EXECUTION_CAPABILITIES.isEnabled, true),
    set(EXECUTION_CAPABILITIES.priority, priority),
    set(EXECUTION_CAPABILITIES.digestFunctions, SHA256),
  )
  return encode(
    set(CAPABILITIES.cache, cache),
    set(CAPABILITIES.execution, execution),
    set(CAPABILITIES.low, LOW),
    set(CAPABILITIES.high, HIGH),
  )
}
