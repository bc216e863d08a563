/**
 * Actions that clients of the Remote Execution API have run: each is a job of the mesh. A client that loses its connection
 * finds its operation again; one that does not come back ends it.
 *
 * The name of an operation is the id of its request. If the request is that of an invocation, the name is the id of the part,
 * a slash, and the name of the job. `CACHE:` comes first if the result is for a named cache, since WaitExecution has no
 * instance name.
 */
import assert from 'node:assert/strict'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { orAborted } from '../../base/or-aborted.ts'
import { randomId, type Random } from '../../base/random.ts'
import { PRIORITY_DEFAULT, RequestView } from '../../wire/api/api.ts'
import { JobQueue } from '../../jobs/job-queue.ts'
import { cancelJob, type Ending, type Job } from '../../jobs/port.ts'
import { answered } from '../../wire/work/api-answer.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { GraphJson } from '../../wire/jobs/derivation.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { TREE_DEPTH_MAX } from '../../wire/core/tree.ts'
import { encode, set, type Message } from '../grpc/protobuf.ts'
import type { Call } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import type { Requests } from '../requests.ts'
import { actionOf, derivationOf, type ActionDerivation } from './action-derivation.ts'
import { ActionImages } from './action-images.ts'
import { ActionResults } from './action-result.ts'
import { BYTES_AS_LATIN, UNICODE, type ClientText } from './client-text.ts'
import { errorResponse, responseOf, type ResponseDeps } from './execute-response.ts'
import { InputRoots, MissingBlobs } from './input-roots.ts'
import { Invocations, type Connection, type Invocation } from './invocations.ts'
import { portOf, ROOT_PATIENCE } from './job-port.ts'
import { KnownResults, type Result } from './known-results.ts'
import { anyMessage, API, digestMessage, INSTANCE, refOf } from './messages.ts'
import { callerOf, type Caller } from './request-metadata.ts'
import { originOf, type ExecutedResults } from '../cache/executed-results.ts'
import type { OpenCache } from '../cache/open-cache.ts'
import { CacheName } from '../../wire/caches/caches.ts'
import * as proto from './fields.ts'

/** A client hears of its action at least this often: some give up a connection that is silent. */
const TELL_MS = 20_000
/** An action that nobody waits for any more is ended after this: a client that lost its connection comes back sooner. */
const LEFT_MS = 10_000
/** The same where it has given up the call itself: on ^C, or at a time limit of its own, after which it asks anew. */
const GIVEN_UP_MS = 1_000
/** Under way; and those that have ended, for clients that lost their connection meanwhile. */
const OPERATIONS_MAX = 10_000
const ENDED_MAX = 1_000

export interface ExecutionDeps extends ResponseDeps {
  readonly random: Random
  readonly executed: Pick<ExecutedResults, 'add' | 'find'>
  /** The id of this node, if it is an endpoint. */
  readonly endpointId: string | undefined
  /** A client that has lost its connection may wait for its operation at another endpoint. */
  readonly watchers: {
    share(countOf: (operation: string) => number): void
    areElsewhere(operation: string): Promise<boolean>
  }
  /** What builds are for that do not say it. */
  readonly system: string
  /** Changes whenever a result that was a cache hit may be none any more. */
  readonly cacheStamp: () => Promise<string>
}

/** The caller of a method, after its rights were checked. */
export interface Client {
  readonly user: string
  readonly requests: Requests
  readonly headers: Call['headers']
  readonly connection: Connection
  /** The client may be on another machine. */
  readonly isRemote: boolean
  /** Undefined for an instance name that is no cache. */
  readonly cacheNamed: (instance: string) => Promise<OpenCache | undefined>
}

interface Operation {
  readonly speaker: Speaker
  /** Final once the mesh has the job, and not told before. */
  name: string
  readonly caller: Caller
  readonly invocation: Invocation | undefined
  /** The user of its request. */
  readonly user: string
  readonly action: BlobRef
  /** The named cache that gets the result. */
  cache?: OpenCache | undefined
  stage: (typeof proto.EXECUTION_STAGE)[keyof typeof proto.EXECUTION_STAGE]
  response: Uint8Array | undefined
  /** Clients that wait for it. */
  watchers: number
  leaving: Timer | undefined
  readonly abort: AbortController
  /** Woken at each change. */
  readonly listeners: Set<() => void>
}

interface Finished {
  readonly action: ActionDerivation
  readonly ending: Ending
  readonly queuedMs: number
  /** Whether the job is known to be that of the action. Anybody may submit a derivation that claims to be one. */
  readonly isDerivedHere: boolean
}

/** What is known of actions whose clients write text in one way. */
interface Speaker {
  readonly text: ClientText
  readonly roots: InputRoots
  readonly results: ActionResults
}

export class Executions {
  readonly #deps: ExecutionDeps
  readonly #speakers: ReadonlyMap<ClientText, Speaker>
  readonly known: KnownResults
  readonly #invocations: Invocations
  readonly #images = new ActionImages()
  readonly #operations = new Map<string, Operation>()
  /** Names of those that have ended, the first one first. */
  readonly #ended = new BoundedMap<string, true>(ENDED_MAX, (name) => this.#operations.delete(name))

  constructor(deps: ExecutionDeps) {
    this.#deps = deps
    this.#speakers = new Map(
      [UNICODE, BYTES_AS_LATIN].map((text) => {
        const roots = new InputRoots(deps.store, text)
        return [text, { text, roots, results: new ActionResults(deps.store, roots) }]
      }),
    )
    this.known = new KnownResults(deps)
    this.#invocations = new Invocations(deps)
    deps.watchers.share((name) => this.#operations.get(name)?.watchers ?? 0)
  }

  /** A lookup keeps its invocation active. Returns the function that counts it as a hit. */
  lookedUp({ user, headers, connection }: Client): () => void {
    const invocation = this.#invocations.of(user, callerOf(headers), connection)
    return () => invocation?.countHit()
  }

  /** Throws RESOURCE_EXHAUSTED. */
  begin(request: Message, client: Client): Operation {
    const { user, requests, headers, connection } = client
    const { random, clock } = this.#deps
    const id = randomId(random, 'r')
    const caller = callerOf(headers)
    const invocation = this.#invocations.of(user, caller, connection)
    return this.#start(
      {
        name: id,
        user,
        action: refOf(request.get(proto.EXECUTE_REQUEST.actionDigest)),
        caller,
        invocation,
      },
      async (operation) => {
        const queuedMs = clock.wallMs()
        operation.cache = await writableCache(client, request.get(INSTANCE))
        const isFresh = request.get(proto.EXECUTE_REQUEST.skipCacheLookup)
        const action = await this.#derive(operation, requests, {
          // A request runs a name once, and a client may send an action again.
          name: invocation === undefined ? caller.derivation : randomId(random, caller.job, 10),
          isFresh,
        })
        const { derivation } = action
        const graph = {
          v: 1,
          name: caller.request,
          derivations: [derivation],
          wanted: [derivation.name],
        }
        parseWith(GraphJson, graph, 'the action')
        const kind = {
          priority: priorityOf(request),
          replacesCached: isFresh && action.isCacheable,
        }
        const queue =
          invocation?.queueFor(requests, kind) ??
          new JobQueue(this.#deps, portOf(requests), { ...kind, id, patience: ROOT_PATIENCE })
        const ending = await queue.run(this.#jobOf(operation, action), portOf(requests))
        return { action, ending, queuedMs, isDerivedHere: true }
      },
    )
  }

  /**
   * Also one of another endpoint, or from before a restart. The owner of the request decides whether another user may read
   * it. Throws NOT_FOUND and MESH0603.
   */
  async find(name: string, client: Client): Promise<Operation> {
    const { user, requests, headers, connection } = client
    const known = this.#operations.get(name)
    if (known?.user === user) return known
    const { path, job, instance } = placeOf(name)
    const query = job === undefined ? '' : `?derivation=${encodeURIComponent(job)}`
    const answer = await requests.ask(`${path}/graph${query}`)
    // After NOT_FOUND a client submits its action anew, and that waits for a root that is not reached.
    const isUnknown = known === undefined && ![200, 403].includes(answer.status)
    const graph = isUnknown ? undefined : parseWith(GraphJson, answered(answer), 'graph')
    const derivation = graph?.derivations.find((one) => job === undefined || one.name === job)
    const ref = derivation && actionOf(derivation)
    if (derivation === undefined || ref === undefined)
      throw new GrpcError(STATUS.notFound, `there is no operation ${JSON.stringify(name)}`)
    if (known !== undefined) return known
    const request = parseWith(RequestView, answered(await requests.ask(path)), 'request')
    const caller = callerOf(headers)
    const isShared =
      request.isOpen === true && request.user === user && request.name === caller.invocation
    const invocation = isShared ? this.#invocations.of(user, caller, connection) : undefined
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
          : new JobQueue(this.#deps, portOf(requests), { ...kind, id, patience: ROOT_PATIENCE })
      this.#setStage(operation, proto.EXECUTION_STAGE.queued)
      const ending = await queue.resume(this.#jobOf(operation, action), portOf(requests), request)
      return { action, ending, queuedMs: Date.parse(request.submittedAt), isDerivedHere: false }
    }
    return (
      this.#operations.get(name) ??
      this.#start({ name, user: request.user, action: ref, caller, invocation }, resume)
    )
  }

  #start(
    given: Pick<Operation, 'name' | 'user' | 'action' | 'caller' | 'invocation'>,
    execute: (operation: Operation) => Promise<Finished>,
  ): Operation {
    if (this.#operations.size - this.#ended.size >= OPERATIONS_MAX)
      throw new GrpcError(STATUS.resourceExhausted, `${OPERATIONS_MAX} actions are under way`)
    const operation: Operation = {
      ...given,
      speaker: this.#speakerOf(given.caller),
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

  #speakerOf({ text }: Caller): Speaker {
    const speaker = this.#speakers.get(text)
    assert(speaker !== undefined)
    return speaker
  }

  /** Inputs that the client has uploaded to another endpoint are found missing one level of directories at a time. */
  async #derive(
    { action, speaker, caller, user, abort }: Operation,
    requests: Requests,
    options: { readonly name: string; readonly isFresh: boolean },
  ): Promise<ActionDerivation> {
    for (let round = 0; ; round++)
      try {
        return await derivationOf({ ...this.#deps, roots: speaker.roots }, action, {
          ...options,
          hasDirectories: caller.makesDirectories,
          imageNamed: (name, system) =>
            orAborted(
              this.#images.obtain({ user, requests }, name, { system, build: caller.invocation }),
              abort.signal,
            ),
        })
      } catch (error) {
        const mayGather = error instanceof MissingBlobs && round < TREE_DEPTH_MAX
        if (!mayGather || !(await this.#deps.gather(error.refs))) throw error
      }
  }

  /** Clients that wait for it are told that it was cancelled. Throws as `find` does. */
  async cancel(name: string, client: Client): Promise<void> {
    const { user, abort } = await this.find(name, client)
    const { id, job } = placeOf(name)
    if (user === client.user) abort.abort(new MeshError('MESH0304', 'the client has cancelled it'))
    else if (job === undefined) answered(await client.requests.cancel(encodeURIComponent(id)))
    else await cancelJob(portOf(client.requests), id, job)
  }

  /** What the operation is now, then what it becomes, up to its end. Only its own user keeps it alive, or ends it by leaving. */
  async *watch(
    operation: Operation,
    signal: AbortSignal,
    { user }: Pick<Client, 'user'>,
  ): AsyncGenerator<Uint8Array> {
    const isOwn = user === operation.user
    if (isOwn) {
      operation.watchers += 1
      operation.leaving?.cancel()
    }
    try {
      for (;;) {
        const changed = this.#change(operation, signal)
        // Its name is told once the mesh has it: a client whose connection breaks before begins anew.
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

  /** Resolves when it has changed, when it is time to say something, or when nobody listens. */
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
    const { speaker, abort, caller, invocation } = operation
    using _ = invocation?.hold()
    try {
      const finished = await execute(operation)
      const { ending } = finished
      const hasMoved =
        operation.watchers === 0 && (await this.#deps.watchers.areElsewhere(operation.name))
      if (!hasMoved) invocation?.count(caller.request, ending)
      const response = await responseOf(
        { ...this.#deps, ...speaker },
        { ...finished, name: operation.name },
        abort.signal,
      )
      await this.#remember(operation, finished, response.result)
      operation.response = response.bytes
    } catch (error) {
      operation.response = errorResponse(error)
    }
    this.#setStage(operation, proto.EXECUTION_STAGE.completed)
    this.#ended.set(operation.name, true)
  }

  async #remember(
    { action, user, cache, speaker: { text } }: Operation,
    { action: derived, ending, isDerivedHere }: Finished,
    built: Result,
  ): Promise<void> {
    const { derivation, isCacheable } = derived
    const output = ending.outputs?.['out']
    if (!isCacheable || output?.kind !== 'dir') return
    const result = { ...built, origin: originOf(derived, output, text) }
    await this.#deps.executed.add(cache, action.digest, result)
    // The name of an image may stand for another tomorrow: the mesh knows the result by the image itself.
    if (!isDerivedHere || derivation.image !== undefined || derivation.vm?.kernel !== undefined)
      return
    if (derivation.run.cache === false) this.known.expireStamp()
    this.known.forgetUploaded(action.digest, { text, user })
    this.known.add(action.digest, result, { text })
  }
}

/** A cache that cannot be opened fails no action. */
async function writableCache(
  { cacheNamed }: Client,
  instance: string,
): Promise<OpenCache | undefined> {
  if (!CacheName.safeParse(instance).success) return undefined
  const cache = await cacheNamed(instance).catch(() => undefined)
  return cache?.mayWrite === true ? cache : undefined
}

/** Where the job of an operation is. `job` is undefined if it has a request of its own. */
function placeOf(name: string): {
  instance: string
  id: string
  path: string
  job: string | undefined
} {
  const [, instance = '', id = '', job] = /^(?:([^:/]*):)?([^/]*)(?:\/(.*))?$/s.exec(name) ?? []
  return { instance, id, path: `/api/requests/${encodeURIComponent(id)}`, job }
}

export function operationMessage({ name, action, stage, response }: Operation): Uint8Array {
  const metadata = encode(
    set(proto.EXECUTE_OPERATION_METADATA.stage, stage),
    set(proto.EXECUTE_OPERATION_METADATA.actionDigest, digestMessage(action)),
  )
  return encode(
    set(proto.OPERATION.name, name),
    set(proto.OPERATION.metadata, anyMessage(`${API}.ExecuteOperationMetadata`, metadata)),
    set(proto.OPERATION.done, response !== undefined),
    set(
      proto.OPERATION.response,
      response === undefined ? undefined : anyMessage(`${API}.ExecuteResponse`, response),
    ),
  )
}

/** Smaller numbers come first there, and greater ones here. */
function priorityOf(request: Message): number {
  const priority =
    request.get(proto.EXECUTE_REQUEST.executionPolicy)?.get(proto.EXECUTION_POLICY.priority) ?? 0
  return Math.min(100, Math.max(0, PRIORITY_DEFAULT - priority))
}
