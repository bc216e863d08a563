/**
 * Actions that clients of the Remote Execution API have run: each is a request of the mesh. A client that loses its
 * connection finds its operation again; one that does not come back ends it.
 */
import assert from 'node:assert/strict'
import type { Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { PRIORITY_DEFAULT, RequestView, type JobView } from '../../wire/api.ts'
import { answered } from '../../wire/answered.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { GraphJson } from '../../wire/derivation.ts'
import { ImageView } from '../../wire/images.ts'
import type { BlobRef } from '../../wire/digest.ts'
import { encode, set, type Message } from '../grpc/protobuf.ts'
import type { Call } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { eventsOf, type Requests } from '../requests.ts'
import { actionOf, derivationOf, type ActionDerivation } from './action-derivation.ts'
import { ActionResults } from './action-result.ts'
import { BYTES_AS_LATIN, UNICODE, type ClientText } from './client-text.ts'
import { errorResponse, responseOf, type ResponseDeps } from './execute-response.ts'
import { InputRoots } from './input-roots.ts'
import { KnownResults, type Result } from './known-results.ts'
import {
  anyMessage,
  API,
  digestMessage,
  EXECUTE,
  EXECUTION_POLICY,
  OPERATION,
  OPERATION_METADATA,
  refOf,
  STAGE,
} from './messages.ts'
import { callerOf, type Caller } from './request-metadata.ts'
import { RootDeadline } from './root-deadline.ts'
import { ToldBlobs } from './told-blobs.ts'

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
}

interface Operation {
  readonly speaker: Speaker
  readonly name: string
  /** The user of its request. */
  readonly user: string
  readonly action: BlobRef
  /** Goes on when nobody waits for it. */
  readonly isDetached: boolean
  stage: (typeof STAGE)[keyof typeof STAGE]
  response: Uint8Array | undefined
  /** Clients that wait for it. */
  watchers: number
  leaving: Timer | undefined
  readonly abort: AbortController
  /** Woken at each change. */
  readonly listeners: Set<() => void>
}

/** What is known of actions whose clients write text in one way. */
interface Speaker {
  readonly text: ClientText
  readonly roots: InputRoots
  readonly results: ActionResults
}

async function imageNamed(requests: Requests, name: string): Promise<ImageView> {
  try {
    const answer = await requests.ask(`/api/images/${encodeURIComponent(name)}`)
    return parseWith(ImageView, answered(answer), 'image')
  } catch (error) {
    // Clients take "not found" for a blob that they have to send, and try again.
    if (error instanceof MeshError && error.code === 'MESH0601')
      throw new MeshError('MESH0210', `${error.message}; mesh image ls lists all`, { cause: error })
    throw error
  }
}

export class Executions {
  readonly #deps: ExecutionDeps
  readonly #speakers: ReadonlyMap<ClientText, Speaker>
  readonly known: KnownResults
  readonly told = new ToldBlobs()
  readonly #operations = new Map<string, Operation>()
  /** Names of those that have ended, the first one first. */
  readonly #ended = new Set<string>()

  constructor(deps: ExecutionDeps) {
    this.#deps = deps
    this.#speakers = new Map(
      [UNICODE, BYTES_AS_LATIN].map((text) => {
        const roots = new InputRoots(deps.store, text)
        return [text, { text, roots, results: new ActionResults(deps.store, roots) }]
      }),
    )
    this.known = new KnownResults(deps)
  }

  /** Throws RESOURCE_EXHAUSTED. */
  begin(request: Message, { user, requests, headers }: Client): Operation {
    const name = randomId(this.#deps.random, 'r')
    const caller = callerOf(headers)
    return this.#start(
      { name, user, action: refOf(request.get(EXECUTE.action)), caller },
      requests,
      async (operation) => {
        const isFresh = request.get(EXECUTE.skipCacheLookup)
        const action = await this.#derive(operation, requests, {
          name: caller.derivation,
          isFresh,
          hasDirectories: caller.makesDirectories,
        })
        const { derivation } = action
        const wanted = [derivation.name]
        const graph = { v: 1, name: caller.request, derivations: [derivation], wanted }
        await requests.submit(name, {
          graph: parseWith(GraphJson, graph, 'the action'),
          priority: priorityOf(request),
          takesCopy: true,
          replacesCached: isFresh && action.isCacheable,
        })
        return action
      },
    )
  }

  /**
   * Also one that this node had before it was started again. The owner of the request decides whether another user may read
   * it. Throws NOT_FOUND and MESH0603.
   */
  async find(name: string, { user, requests, headers }: Client): Promise<Operation> {
    const known = this.#operations.get(name)
    if (known?.user === user) return known
    const answer = await requests.ask(`${pathOf(name)}/graph`)
    // After NOT_FOUND a client submits its action anew, and that waits for a root that is not reached.
    const isUnknown = known === undefined && ![200, 403].includes(answer.status)
    const graph = isUnknown ? undefined : parseWith(GraphJson, answered(answer), 'graph')
    const [derivation] = graph?.derivations ?? []
    const action = derivation && actionOf(derivation)
    if (derivation === undefined || action === undefined)
      throw new GrpcError(STATUS.notFound, `there is no operation ${JSON.stringify(name)}`)
    if (known !== undefined) return known
    const caller = callerOf(headers)
    const request = parseWith(RequestView, answered(await requests.ask(pathOf(name))), 'request')
    return (
      this.#operations.get(name) ??
      this.#start({ name, user: request.user, action, caller }, requests, (operation) =>
        this.#derive(operation, requests, {
          name: derivation.name,
          isFresh: derivation.run.cache === false,
          hasDirectories: caller.makesDirectories,
        }),
      )
    )
  }

  #start(
    {
      name,
      user,
      action,
      caller,
    }: Pick<Operation, 'name' | 'user' | 'action'> & { readonly caller: Caller },
    requests: Requests,
    submit: (operation: Operation) => Promise<ActionDerivation>,
  ): Operation {
    if (this.#operations.size - this.#ended.size >= OPERATIONS_MAX)
      throw new GrpcError(STATUS.resourceExhausted, `${OPERATIONS_MAX} actions are under way`)
    const operation: Operation = {
      speaker: this.#speakerOf(caller),
      name,
      user,
      action,
      isDetached: caller.cancelsByCall,
      stage: STAGE.unknown,
      response: undefined,
      watchers: 0,
      leaving: undefined,
      abort: new AbortController(),
      listeners: new Set(),
    }
    this.#operations.set(name, operation)
    void this.#run(operation, requests, submit)
    return operation
  }

  #speakerOf({ text }: Caller): Speaker {
    const speaker = this.#speakers.get(text)
    assert(speaker !== undefined)
    return speaker
  }

  #derive(
    { action, speaker }: Operation,
    requests: Requests,
    options: Omit<Parameters<typeof derivationOf>[2], 'imageNamed'>,
  ): Promise<ActionDerivation> {
    return derivationOf({ ...this.#deps, roots: speaker.roots }, action, {
      ...options,
      imageNamed: (name) => imageNamed(requests, name),
    })
  }

  /** Clients that wait for it are told that it was cancelled. Throws as `find` does. */
  async cancel(name: string, client: Client): Promise<void> {
    const { user, abort } = await this.find(name, client)
    if (user !== client.user) answered(await client.requests.cancel(name))
    else abort.abort(new MeshError('MESH0304', 'the client has cancelled it'))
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
        if (operation.stage !== STAGE.unknown) yield operationMessage(operation)
        if (operation.response !== undefined) return
        await changed
        signal.throwIfAborted()
      }
    } finally {
      if (
        isOwn &&
        --operation.watchers === 0 &&
        operation.response === undefined &&
        !operation.isDetached
      ) {
        const { reason }: { readonly reason: unknown } = signal
        const isGivenUp = reason instanceof GrpcError && reason.status === STATUS.cancelled
        operation.leaving = this.#deps.clock.setTimer(isGivenUp ? GIVEN_UP_MS : LEFT_MS, () =>
          operation.abort.abort(new MeshError('MESH0304', 'the client left')),
        )
      }
    }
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
    requests: Requests,
    submit: (operation: Operation) => Promise<ActionDerivation>,
  ): Promise<void> {
    try {
      const action = await submit(operation)
      operation.stage = STAGE.queued
      wake(operation)
      const { ended, job } = await this.#follow(operation, requests)
      const { speaker, abort } = operation
      const response = await responseOf(
        { ...this.#deps, ...speaker },
        { action, ended, job },
        abort.signal,
      )
      this.told.add(response.result.refs)
      // The name of an image may stand for another tomorrow: the mesh knows the result by the image itself.
      if (ended.state === 'done' && action.isCacheable && action.derivation.image === undefined)
        await this.#remember(operation, action, response.result)
      operation.response = response.bytes
    } catch (error) {
      operation.response = errorResponse(error)
    }
    operation.stage = STAGE.completed
    wake(operation)
    this.#ended.add(operation.name)
    for (const name of this.#ended) {
      if (this.#ended.size <= ENDED_MAX) return
      this.#ended.delete(name)
      this.#operations.delete(name)
    }
  }

  async #follow(
    operation: Operation,
    requests: Requests,
  ): Promise<{ readonly ended: RequestView; readonly job: JobView | undefined }> {
    const { signal } = operation.abort
    const cancel = (): void => void requests.cancel(operation.name).catch(() => undefined)
    // Its client may have left before the mesh had it.
    if (signal.aborted) cancel()
    else signal.addEventListener('abort', cancel, { once: true })
    let job: JobView | undefined
    using deadline = new RootDeadline(this.#deps.clock, operation.abort)
    for await (const event of eventsOf(requests.events(operation.name, signal))) {
      if (event.type === 'end') return { ended: event.request, job }
      deadline.see(event)
      if (event.type !== 'job') continue
      job = event.job
      const stage = job.state === 'running' ? STAGE.executing : STAGE.queued
      if (stage === operation.stage) continue
      operation.stage = stage
      wake(operation)
    }
    signal.throwIfAborted()
    throw new MeshError('MESH0505', `the events of ${operation.name} ended early`)
  }

  async #remember(
    { action, user, speaker: { text } }: Operation,
    { derivation }: ActionDerivation,
    result: Result,
  ): Promise<void> {
    if (derivation.run.cache === false) this.known.expireStamp()
    this.known.forgetUploaded(action.digest, { text, user })
    await this.known.add(action.digest, result, { text })
  }
}

const pathOf = (name: string): string => `/api/requests/${encodeURIComponent(name)}`

function wake({ listeners }: Operation): void {
  for (const listener of listeners) listener()
}

export function operationMessage({ name, action, stage, response }: Operation): Uint8Array {
  const metadata = encode(
    set(OPERATION_METADATA.stage, stage),
    set(OPERATION_METADATA.action, digestMessage(action)),
  )
  return encode(
    set(OPERATION.name, name),
    set(OPERATION.metadata, anyMessage(`${API}.ExecuteOperationMetadata`, metadata)),
    set(OPERATION.isDone, response !== undefined),
    set(
      OPERATION.response,
      response === undefined ? undefined : anyMessage(`${API}.ExecuteResponse`, response),
    ),
  )
}

/** Smaller numbers come first there, and greater ones here. */
function priorityOf(request: Message): number {
  const priority = request.get(EXECUTE.policy)?.get(EXECUTION_POLICY.priority) ?? 0
  return Math.min(100, Math.max(0, PRIORITY_DEFAULT - priority))
}
