/**
 * Runs Remote Execution API actions as jobs. A client that loses its connection can reattach to its operation; if it
 * does not, the operation is cancelled.
 *
 * An operation is named by its request ID or, in an invocation's shared request, by `PART/JOB`. The prefix `CACHE:`
 * names the cache that gets the result, since WaitExecution has no instance name.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Timer } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { randomId, type Random } from '../../base/random.ts'
import { PRIORITY_DEFAULT, RequestView } from '../../wire/api/api.ts'
import { JobQueue } from '../../jobs/job-queue.ts'
import { cancelJob, type JobOutcome, type Job } from '../../jobs/port.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { sourceEntriesOf } from '../../wire/jobs/source-entries.ts'
import { GraphJson } from '../../wire/jobs/derivation.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { TREE_DEPTH_MAX } from '../../wire/core/tree.ts'
import { encode, set, type Message } from '../grpc/protobuf.ts'
import type { Call } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { type GatewayRequestApi, askJsonOf } from '../requests.ts'
import { actionOf, derivationOf, type ActionDerivation } from './action-derivation.ts'
import { ActionImageResolver } from './action-images.ts'
import { ActionResultBuilder } from './action-result.ts'
import { errorResponse, responseOf, type ResponseDeps } from './execute-response.ts'
import { InputRootConverter, MissingBlobsError, type DirEntry } from './input-roots.ts'
import type { InvocationTracker, ReapiConnection, Invocation } from './invocations.ts'
import { asFiles, type InvocationBlobs } from './invocation-blobs.ts'
import { inProcessJobApi, ROOT_WAIT_POLICY } from './job-port.ts'
import { LocalResultCache, type EncodedActionResult } from './local-result-cache.ts'
import {
  anyMessage,
  REAPI_PACKAGE,
  digestMessage,
  INSTANCE_NAME_FIELD,
  blobRefOfDigest,
} from './messages.ts'
import { parseClientMetadata, type ClientMetadata } from './request-metadata.ts'
import { resultProvenanceOf, type ExecutionResultCache } from '../cache/executed-results.ts'
import type { NamedCacheHandle } from '../cache/open-cache.ts'
import { CacheName } from '../../wire/caches/caches.ts'
import * as proto from './fields.ts'
import {
  DeferredOutputs,
  type DeferredOutputDeps,
  type Producer,
  type Rerun,
} from './deferred-outputs.ts'
import { pathOf } from '../../wire/routes/route-path.ts'
import { callRoute } from '../../wire/routes/route-call.ts'

/** Maximum interval between status updates. Some clients drop a silent connection. */
const TELL_MS = 20_000
/** Grace period for a disconnected client to reattach before its action is cancelled. */
const LEFT_MS = 10_000
/** Delay before cancelling an action whose client cancelled the call, since a client that timed out will retry. */
const GIVEN_UP_MS = 1_000
/** Maximum numbers of running operations, and of finished ones that are kept for reconnecting clients. */
const OPERATIONS_MAX = 10_000
const ENDED_MAX = 1_000

export interface ExecutionDeps extends ResponseDeps, DeferredOutputDeps {
  readonly random: Random
  readonly executed: Pick<ExecutionResultCache, 'add' | 'find'>
  readonly invocations: InvocationTracker
  readonly invocationBlobs: Pick<InvocationBlobs, 'enter'>
  /** Shares watcher counts between endpoints, since a client may reattach to its operation at another one. */
  readonly watchers: {
    share(countOf: (operation: string) => number): void
    areElsewhere(operation: string): Promise<boolean>
  }
  /** Default system for actions that specify none. */
  readonly system: string
  /** Returns a stamp that changes whenever a cached result may have been invalidated. */
  readonly cacheStamp: () => Promise<string>
}

/** The caller of a method, after its rights were checked. */
export interface ReapiClient {
  readonly user: string
  readonly requests: GatewayRequestApi
  readonly headers: Call['headers']
  readonly connection: ReapiConnection
  readonly isRemote: boolean
  /** Opens the named cache for an instance name; undefined if there is no such cache. */
  readonly cacheNamed: (instance: string) => Promise<NamedCacheHandle | undefined>
}

interface Operation {
  /** The operation's name. It is final, and sent to the client, only once the job has been submitted. */
  name: string
  readonly caller: ClientMetadata
  readonly invocation: Invocation | undefined
  /** The user who owns the operation's request. */
  readonly user: string
  readonly action: BlobRef
  /** Set if the action runs again because an output of this earlier run is lost. */
  readonly repeats?: Producer
  /** The named cache that gets the result. */
  cache?: NamedCacheHandle | undefined
  stage: (typeof proto.EXECUTION_STAGE)[keyof typeof proto.EXECUTION_STAGE]
  response: Uint8Array | undefined
  /** Number of clients that are waiting for the operation. */
  watchers: number
  leaving: Timer | undefined
  readonly abort: AbortController
  readonly listeners: Set<() => void>
}

interface Finished {
  readonly action: ActionDerivation
  readonly ending: JobOutcome
  readonly queuedMs: number
  /** Whether this node converted the action itself. Otherwise a user may have forged the job's action digest. */
  readonly isDerivedHere: boolean
  readonly client: ReapiClient
}

export class ExecutionService {
  readonly #deps: ExecutionDeps
  readonly #roots: InputRootConverter
  readonly #results: ActionResultBuilder
  readonly resultCache: LocalResultCache
  readonly deferred: DeferredOutputs
  readonly #reruns = new WeakMap<Producer, Operation>()
  #resultCount = 0
  readonly #images = new ActionImageResolver()
  readonly #operations = new Map<string, Operation>()
  /** Names of finished operations, oldest first. */
  readonly #ended = new BoundedMap<string, true>(ENDED_MAX, (name) => this.#operations.delete(name))

  constructor(deps: ExecutionDeps) {
    this.#deps = deps
    this.deferred = new DeferredOutputs(deps)
    this.#roots = new InputRootConverter(deps.store, (absent) => this.deferred.among(absent))
    this.#results = new ActionResultBuilder(deps.store, this.#roots)
    this.resultCache = new LocalResultCache(deps)
    deps.watchers.share((name) => this.#operations.get(name)?.watchers ?? 0)
  }

  /** To be called when blobs have left the store, since converted input roots may refer to them. */
  forgetConversions(): void {
    this.#roots.forget()
  }

  /** Records a cache lookup, which keeps its invocation active. Returns a function that counts it as a hit. */
  lookedUp({ user, headers, connection }: ReapiClient): () => void {
    const invocation = this.#deps.invocations.of(user, parseClientMetadata(headers), connection)
    return () => invocation?.countHit()
  }

  /** Starts an operation for an Execute request. Throws RESOURCE_EXHAUSTED if too many are running. */
  begin(request: Message, client: ReapiClient): Operation {
    const { user, headers, connection } = client
    const caller = parseClientMetadata(headers)
    const invocation = this.#deps.invocations.of(user, caller, connection)
    const action = blobRefOfDigest(request.get(proto.EXECUTE_REQUEST.actionDigest))
    const name = randomId(this.#deps.random, 'r')
    return this.#start({ name, user, action, caller, invocation }, async (operation) => {
      operation.cache = await writableCache(client, request.get(INSTANCE_NAME_FIELD))
      const isFresh = request.get(proto.EXECUTE_REQUEST.skipCacheLookup)
      return this.#submit(operation, client, { id: name, isFresh, priority: priorityOf(request) })
    })
  }

  /** Runs the client's earlier action again, as a request of its own, once for all calls that wait for it. */
  async rerun(repeats: Producer, client: ReapiClient, signal: AbortSignal): Promise<void> {
    const { action, caller, user } = repeats
    if (user !== client.user) return
    let operation = this.#reruns.get(repeats)
    if (
      operation === undefined ||
      operation.response !== undefined ||
      operation.abort.signal.aborted
    ) {
      const name = randomId(this.#deps.random, 'r')
      operation = this.#start(
        { name, user, action, caller, invocation: undefined, repeats },
        (started) => this.#submit(started, client, { isFresh: true }),
      )
      this.#reruns.set(repeats, operation)
    }
    await Array.fromAsync(this.watch(operation, signal, client))
    if (this.#reruns.get(repeats) === operation) this.#reruns.delete(repeats)
  }

  #rerunFor({ repeats, abort }: Operation, client: ReapiClient): Rerun {
    return async (producer) => {
      if (producer.order < (repeats?.order ?? Infinity))
        await this.rerun(producer, client, abort.signal)
    }
  }

  async #submit(
    operation: Operation,
    client: ReapiClient,
    {
      isFresh,
      id = randomId(this.#deps.random, 'r'),
      priority = PRIORITY_DEFAULT,
    }: { readonly isFresh: boolean; readonly id?: string; readonly priority?: number },
  ): Promise<Finished> {
    const { random, clock } = this.#deps
    const { caller, invocation, abort } = operation
    const { requests } = client
    const queuedMs = clock.wallMs()
    const action = await this.#derive(operation, requests, {
      // Make the name unique: a request runs each name once, but a client may resend an action.
      name: invocation === undefined ? caller.derivation : randomId(random, caller.job, 10),
      isFresh,
    })
    const { derivation } = action
    using blobs = this.#deps.invocationBlobs.enter(caller.invocation, client.connection)
    blobs.keep(sourceEntriesOf(derivation))
    const graph = {
      v: 1,
      name: caller.request,
      derivations: [derivation],
      wanted: [derivation.name],
    }
    parseWith(GraphJson, graph, 'the action')
    const lost = await this.deferred.secure(
      action.deferred,
      this.#rerunFor(operation, client),
      abort.signal,
    )
    if (lost.length > 0) throw new MissingBlobsError(lost)
    const kind = { priority, replacesCached: isFresh && action.isCacheable }
    const queue =
      invocation?.queueFor(requests, kind) ??
      new JobQueue(this.#deps, inProcessJobApi(requests), {
        ...kind,
        id,
        waitPolicy: ROOT_WAIT_POLICY,
      })
    const ending = await queue.run(this.#jobOf(operation, action), inProcessJobApi(requests))
    return { action, ending, queuedMs, isDerivedHere: true, client }
  }

  /**
   * Finds an operation, even one from another endpoint or from before a restart. The coordinator decides whether
   * another user may read it. Throws NOT_FOUND or MESH0603.
   */
  async find(name: string, client: ReapiClient): Promise<Operation> {
    const { user, requests, headers, connection } = client
    const known = this.#operations.get(name)
    if (known?.user === user) return known
    const { id: asked, job, instance } = placeOf(name)
    const answer = await requests.ask(
      pathOf('GET /api/requests/{id}/graph', { id: asked, query: { derivation: job } }),
    )
    // Report other errors as NOT_FOUND too: the client then resubmits, which waits for an unreachable root.
    const isUnknown = known === undefined && ![200, 403].includes(answer.status)
    const graph = isUnknown ? undefined : parseWith(GraphJson, parseApiResponse(answer), 'graph')
    const derivation = graph?.derivations.find((one) => job === undefined || one.name === job)
    const ref = derivation && actionOf(derivation)
    if (derivation === undefined || ref === undefined)
      throw new GrpcError(STATUS.notFound, `there is no operation ${JSON.stringify(name)}`)
    if (known !== undefined) return known
    const request = await callRoute(askJsonOf(requests), 'GET /api/requests/{id}', RequestView, {
      id: asked,
    })
    const caller = parseClientMetadata(headers)
    const isShared =
      request.isOpen === true && request.user === user && request.name === caller.invocation
    const invocation = isShared ? this.#deps.invocations.of(user, caller, connection) : undefined
    if (invocation !== undefined) invocation.isResumed = true
    const resume = async (operation: Operation): Promise<Finished> => {
      if (request.user === user) operation.cache = await writableCache(client, instance)
      const isFresh = derivation.run.cache === false
      const action = await this.#derive(operation, requests, { name: derivation.name, isFresh })
      const { id, priority = PRIORITY_DEFAULT } = request
      const kind = { priority, replacesCached: isFresh && action.isCacheable }
      const shared = invocation?.queueFor(requests, kind, id)
      const queue =
        shared?.has(derivation.name) === false
          ? shared
          : new JobQueue(this.#deps, inProcessJobApi(requests), {
              ...kind,
              id,
              waitPolicy: ROOT_WAIT_POLICY,
            })
      this.#setStage(operation, proto.EXECUTION_STAGE.queued)
      const ending = await queue.resume(
        this.#jobOf(operation, action),
        inProcessJobApi(requests),
        request,
      )
      return {
        action,
        ending,
        queuedMs: Date.parse(request.submittedAt),
        isDerivedHere: false,
        client,
      }
    }
    return (
      this.#operations.get(name) ??
      this.#start({ name, user: request.user, action: ref, caller, invocation }, resume)
    )
  }

  #start(
    given: Pick<Operation, 'name' | 'user' | 'action' | 'caller' | 'invocation' | 'repeats'>,
    execute: (operation: Operation) => Promise<Finished>,
  ): Operation {
    if (this.#operations.size - this.#ended.size >= OPERATIONS_MAX)
      throw new GrpcError(STATUS.resourceExhausted, `${OPERATIONS_MAX} actions are under way`)
    const operation: Operation = {
      ...given,
      stage: proto.EXECUTION_STAGE.unknown,
      response: undefined,
      watchers: 0,
      leaving: undefined,
      abort: new AbortController(),
      listeners: new Set(),
    }
    this.#operations.set(operation.name, operation)
    void this.#run(operation, execute)
    return operation
  }

  #jobOf(operation: Operation, { derivation }: ActionDerivation): Job {
    return {
      derivation,
      title: operation.caller.request,
      signal: operation.abort.signal,
      onAccepted: (id) => {
        if (operation.stage !== proto.EXECUTION_STAGE.unknown) return
        this.#operations.delete(operation.name)
        const place = operation.invocation === undefined ? id : `${id}/${derivation.name}`
        operation.name = operation.cache === undefined ? place : `${operation.cache.name}:${place}`
        this.#operations.set(operation.name, operation)
        this.#setStage(operation, proto.EXECUTION_STAGE.queued)
      },
      onRunning: (isRunning) => {
        if (operation.stage !== proto.EXECUTION_STAGE.unknown)
          this.#setStage(
            operation,
            isRunning ? proto.EXECUTION_STAGE.executing : proto.EXECUTION_STAGE.queued,
          )
      },
    }
  }

  #setStage(operation: Operation, stage: Operation['stage']): void {
    if (operation.stage === stage || operation.stage === proto.EXECUTION_STAGE.completed) return
    operation.stage = stage
    for (const listener of operation.listeners) listener()
  }

  /** Converts the action to a derivation. Inputs at other endpoints are fetched one directory level per round. */
  async #derive(
    { action, caller, user, abort }: Operation,
    requests: GatewayRequestApi,
    options: { readonly name: string; readonly isFresh: boolean },
  ): Promise<ActionDerivation> {
    for (let round = 0; ; round++)
      try {
        return await derivationOf({ ...this.#deps, roots: this.#roots }, action, {
          ...options,
          hasDirectories: caller.makesDirectories,
          isAsciiOnly: caller.isAsciiOnly,
          imageNamed: (name, system) =>
            raceWithAbort(
              this.#images.obtain({ user, requests }, name, { system, build: caller.invocation }),
              abort.signal,
            ),
        })
      } catch (error) {
        const mayGather = error instanceof MissingBlobsError && round < TREE_DEPTH_MAX
        if (!mayGather || !(await this.#deps.gather(error.refs))) throw error
      }
  }

  /** Cancels an operation and notifies its watchers. Throws the same errors as `find`. */
  async cancel(name: string, client: ReapiClient): Promise<void> {
    const { user, abort } = await this.find(name, client)
    const { id, job } = placeOf(name)
    if (user === client.user) abort.abort(new MeshError('MESH0304', 'the client has cancelled it'))
    else if (job === undefined) parseApiResponse(await client.requests.cancel(id))
    else await cancelJob(inProcessJobApi(client.requests), id, job)
  }

  /** Streams an operation's state until it ends. Only its own user's watches keep it from being cancelled. */
  async *watch(
    operation: Operation,
    signal: AbortSignal,
    { user }: Pick<ReapiClient, 'user'>,
  ): AsyncGenerator<Uint8Array> {
    const isOwn = user === operation.user
    if (isOwn) {
      operation.watchers += 1
      operation.leaving?.cancel()
    }
    try {
      for (;;) {
        const changed = this.#change(operation, signal)
        // Reveal the operation's name only once its job is submitted. A client that disconnects earlier sends it again.
        if (operation.stage !== proto.EXECUTION_STAGE.unknown) yield operationMessage(operation)
        if (operation.response !== undefined) return
        await changed
        signal.throwIfAborted()
      }
    } finally {
      if (
        isOwn &&
        --operation.watchers === 0 &&
        operation.response === undefined &&
        !operation.caller.cancelsByCall
      ) {
        const { reason }: { readonly reason: unknown } = signal
        const isGivenUp = reason instanceof GrpcError && reason.status === STATUS.cancelled
        this.#cancelLater(operation, isGivenUp ? GIVEN_UP_MS : LEFT_MS)
      }
    }
  }

  #cancelLater(operation: Operation, delayMs: number): void {
    const { clock, watchers } = this.#deps
    const decide = async (): Promise<void> => {
      const hasMoved = await watchers.areElsewhere(operation.name)
      if (operation.leaving !== timer || operation.watchers > 0 || operation.response !== undefined)
        return
      if (hasMoved) this.#cancelLater(operation, LEFT_MS)
      else operation.abort.abort(new MeshError('MESH0304', 'the client left'))
    }
    const timer = clock.setTimer(delayMs, () => void decide())
    operation.leaving = timer
  }

  /** Resolves when the operation changes, a keep-alive update is due, or the call is aborted. */
  #change({ listeners }: Operation, signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        listeners.delete(done)
        signal.removeEventListener('abort', done)
        timer.cancel()
        resolve()
      }
      const timer = this.#deps.clock.setTimer(TELL_MS, done)
      listeners.add(done)
      signal.addEventListener('abort', done, { once: true })
    })
  }

  async #run(
    operation: Operation,
    execute: (operation: Operation) => Promise<Finished>,
  ): Promise<void> {
    const { caller, invocation } = operation
    using _ = invocation?.hold()
    try {
      const finished = await execute(operation)
      const { ending } = finished
      const hasMoved =
        operation.watchers === 0 && (await this.#deps.watchers.areElsewhere(operation.name))
      if (!hasMoved) invocation?.count(caller.request, ending)
      operation.response = await this.#respond(operation, finished).catch(
        async (error: unknown) => {
          const { client, action } = finished
          if (!hasCode(error, 'MESH0501') || !action.isCacheable || client.user !== operation.user)
            throw error
          // The outputs are lost, and a retry by the client could get the same cached result.
          return this.#respond(operation, await this.#submit(operation, client, { isFresh: true }))
        },
      )
    } catch (error) {
      operation.response = errorResponse(error)
    }
    this.#setStage(operation, proto.EXECUTION_STAGE.completed)
    this.#ended.set(operation.name, true)
  }

  async #respond(operation: Operation, finished: Finished): Promise<Uint8Array> {
    const { name, cache, repeats, caller, user } = operation
    const { signal } = operation.abort
    const { action, ending, client } = finished
    // A named cache needs the files, and the next call of an endpoint's client may go to another endpoint.
    const mayDefer = action.isCacheable && !cache && !client.isRemote && !repeats
    const producer = { action: operation.action, caller, user, order: ++this.#resultCount }
    const receive = (output: DirEntry): Promise<void> =>
      mayDefer
        ? this.deferred.receive(output, { producer, isCached: ending.cached }, signal)
        : this.#deps.obtainAll([output], signal)
    // The client retries after MESH0501, and workers then get all inputs from here. An output may be a link to an input.
    if (ending.failure?.code === 'MESH0501' || cache !== undefined)
      await this.deferred.download(action.deferred, this.#rerunFor(operation, client), signal)
    const { bytes, result } = await responseOf(
      { ...this.#deps, roots: this.#roots, results: this.#results, receive },
      { ...finished, name },
      signal,
    )
    using blobs = this.#deps.invocationBlobs.enter(caller.invocation, client.connection)
    blobs.promise(asFiles(result.refs))
    await this.#remember(operation, finished, result)
    return bytes
  }

  async #remember(
    { action, user, cache }: Operation,
    { action: derived, ending, isDerivedHere }: Finished,
    built: EncodedActionResult,
  ): Promise<void> {
    const { derivation, isCacheable, isAsciiOnly } = derived
    const output = ending.outputs?.['out']
    if (!isCacheable || output?.kind !== 'dir') return
    const result = { ...built, origin: resultProvenanceOf(derived, output) }
    await this.#deps.executed.add(cache, action.digest, result)
    // Do not remember results of named images by action digest: the name may later refer to another image.
    if (!isDerivedHere || derivation.image !== undefined || derivation.vm?.kernel !== undefined)
      return
    if (derivation.run.cache === false) this.resultCache.expireStamp()
    this.resultCache.forgetUploaded(action.digest, { isAsciiOnly, user })
    this.resultCache.add(action.digest, result, { isAsciiOnly })
  }
}

/** Opens the instance's cache if the client may write to it. Errors are ignored, so that the action still runs. */
async function writableCache(
  { cacheNamed }: ReapiClient,
  instance: string,
): Promise<NamedCacheHandle | undefined> {
  if (!CacheName.safeParse(instance).success) return undefined
  const cache = await cacheNamed(instance).catch(() => undefined)
  return cache?.mayWrite === true ? cache : undefined
}

/** Parses an operation's name. `job` is undefined if the action has a request of its own. */
function placeOf(name: string): {
  instance: string
  id: string
  job: string | undefined
} {
  const [, instance = '', id = '', job] = /^(?:([^:/]*):)?([^/]*)(?:\/(.*))?$/s.exec(name) ?? []
  return { instance, id, job }
}

export function operationMessage({ name, action, stage, response }: Operation): Uint8Array {
  const metadata = encode(
    set(proto.EXECUTE_OPERATION_METADATA.stage, stage),
    set(proto.EXECUTE_OPERATION_METADATA.actionDigest, digestMessage(action)),
  )
  return encode(
    set(proto.OPERATION.name, name),
    set(
      proto.OPERATION.metadata,
      anyMessage(`${REAPI_PACKAGE}.ExecuteOperationMetadata`, metadata),
    ),
    set(proto.OPERATION.done, response !== undefined),
    set(
      proto.OPERATION.response,
      response === undefined ? undefined : anyMessage(`${REAPI_PACKAGE}.ExecuteResponse`, response),
    ),
  )
}

/** Converts the request's priority. Lower numbers run first in the API, and higher ones in mesh. */
function priorityOf(request: Message): number {
  const priority =
    request.get(proto.EXECUTE_REQUEST.executionPolicy)?.get(proto.EXECUTION_POLICY.priority) ?? 0
  return Math.min(100, Math.max(0, PRIORITY_DEFAULT - priority))
}
